#!/usr/bin/env bash
# Cross-builds the arm64 packages, and runs the binary of the Debian package under QEMU: with each page
# size of arm64, and through a QoS 2 failover.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

if [ "$(uname -m)" = aarch64 ]; then
    echo "arm64_check: this host is arm64, so the other tests cover it"
    exit
fi
scripts/setup.sh arm64
packages="$HOLDFAST_CACHE/packages-arm64"
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT

# Link-time optimization would add a quarter of an hour.
HOLDFAST_ARCH=arm64 HOLDFAST_PROFILE=release scripts/package.sh "$packages"
dpkg -x "$packages"/holdfast_*_arm64.deb "$work"
binary="$work/usr/bin/holdfast"

for bytes in 4096 16384 65536; do
    qemu-aarch64 -p "$bytes" "$binary" version
done
aarch64-linux-gnu-objdump -d "$binary" | grep -c crc32cx >/dev/null || {
    echo "arm64_check: the binary computes checksums in software" >&2
    exit 1
}

printf '#!/bin/sh\nexec qemu-aarch64 -p 16384 "%s" "$@"\n' "$binary" >"$work/holdfast"
chmod +x "$work/holdfast"
HOLDFAST_TEST_BINARY="$work/holdfast" scripts/dev.sh scripts/test.sh only qos2_handshakes_resume_at_their_step
