#!/usr/bin/env bash
# Installs the MQTT clients paho-mqtt and aiomqtt in the cache directory if needed, and prints the path
# of their Python interpreter.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/env.sh

requirements=("paho-mqtt==2.2.1" "aiomqtt==2.5.1")
directory="$HOLDFAST_CACHE/python/$(IFS=,; echo "${requirements[*]}")"
python="$directory/bin/python3"

if ! "$python" -c 'import paho.mqtt.client, aiomqtt' 2>/dev/null; then
    rm -rf "$directory"
    mkdir -p "$(dirname "$directory")"
    python3 -m venv "$directory" >&2
    "$directory/bin/pip" install --quiet --disable-pip-version-check "${requirements[@]}" >&2
fi
echo "$python"
