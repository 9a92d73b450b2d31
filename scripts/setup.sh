#!/usr/bin/env bash
# Installs what a make target needs: `setup.sh check|run|docs|lint|test|upgrade|deploy|bench|arm64`. Uses apt (and
# sudo, unless root); on other systems it lists what to install. Does nothing when nothing is missing.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

purpose="${1:-run}"
missing_packages=()
missing_descriptions=()

# need DESCRIPTION PACKAGE COMMAND...: records PACKAGE as missing unless COMMAND succeeds.
need() {
    local description="$1" package="$2"
    shift 2
    if ! "$@" >/dev/null 2>&1; then
        missing_descriptions+=("$description")
        missing_packages+=("$package")
    fi
}

has() { command -v "$1"; }
compiles_cpp20() { echo '#include <concepts>' | g++ -std=c++20 -fsyntax-only -x c++ -; }
compiles_c() { echo 'int main(void) { return 0; }' | gcc -x c -o /dev/null -; }
has_libclang() {
    # bindgen searches similar locations. libclang-cpp is a different library.
    [ -n "${LIBCLANG_PATH:-}" ] && return 0
    ldconfig -p 2>/dev/null | grep -q 'libclang\(-[0-9][-.0-9]*\)\?\.so' && return 0
    compgen -G '/usr/lib/llvm*/lib/libclang.so*' >/dev/null || compgen -G '/usr/lib/llvm*/lib/libclang-[0-9]*.so*' >/dev/null
}
has_certificates() { [ -e /etc/ssl/certs/ca-certificates.crt ] || [ -d /etc/pki ] || [ -n "${SSL_CERT_FILE:-}" ]; }
# Debian installs these in /usr/sbin, which is only in root's PATH.
has_nats() { [ -x /usr/sbin/nats-server ] || command -v nats-server; }
has_mosquitto() { [ -x /usr/sbin/mosquitto ] || command -v mosquitto; }
has_paho_c() { echo '#include <MQTTClient.h>' | gcc -fsyntax-only -x c -; }
has_haproxy() { [ -x /usr/sbin/haproxy ] || command -v haproxy; }
has_nginx() { [ -x /usr/sbin/nginx ]; }
has_pgbouncer() { [ -x /usr/sbin/pgbouncer ]; }
has_postgres() { compgen -G '/usr/lib/postgresql/*/bin/initdb'; }
has_iptables() { [ -x /usr/sbin/iptables ] || command -v iptables; }
has_debootstrap() { [ -x /usr/sbin/debootstrap ] || command -v debootstrap; }
has_venv() { python3 -c 'import ensurepip, venv'; }
has_session_bus() { [ -e /usr/lib/systemd/user/dbus.socket ] || command -v dbus-launch; }

need "make" make has make
need "CA certificates" ca-certificates has_certificates
if [ "$purpose" = check ]; then
    need "a C compiler" gcc has gcc
    need "the headers of the C library" libc6-dev compiles_c
    need "Python 3, for the test runner" python3 has python3
elif [ "$purpose" = docs ]; then
    need "Python 3 with venv, to install MkDocs" python3-venv has_venv
else
    need "a C++20 compiler (g++ 11 or newer), for RocksDB" g++ compiles_cpp20
    need "libclang, for RocksDB's bindings" libclang-dev has_libclang
    need "pkg-config" pkg-config has pkg-config
    need "curl" curl has curl
    need "mosquitto_pub and mosquitto_sub, to try the broker" mosquitto-clients has mosquitto_sub
fi
if [ "$purpose" = lint ]; then
    need "Python 3 with venv, to install cargo-deny, Ruff, mypy and MkDocs" python3-venv has_venv
    need "ShellCheck" shellcheck has shellcheck
fi
if [ "$purpose" = test ]; then
    need "a C compiler, for the disk fault shim and a client" gcc compiles_c
    need "the mosquitto broker, whose bridge is tested" mosquitto has_mosquitto
    need "nginx, whose configuration is tested" nginx has_nginx
    need "PostgreSQL, to which sinks write" postgresql has_postgres
    need "PgBouncer, through which sinks write" pgbouncer has_pgbouncer
    need "OpenSSL, to create certificates as PostgreSQL's manual does" openssl has openssl
    need "the Eclipse Paho C client" libpaho-mqtt-dev has_paho_c
    need "Python 3 with venv, for the clients paho-mqtt and aiomqtt" python3-venv has_venv
    need "Chromium, to test the dashboard" chromium has chromium
    if ! has chromium >/dev/null && has apt-get >/dev/null; then
        # Chromium depends on a session bus, and apt's default choice would install systemd.
        need "a D-Bus session bus, for Chromium" dbus-x11 has_session_bus
    fi
    need "ip, for tests with network namespaces" iproute2 has ip
fi
if [ "$purpose" = upgrade ]; then
    need "git, to build the previous release" git has git
    need "Python 3, for the test runner" python3 has python3
fi
if [ "$purpose" = deploy ]; then
    need "Python 3 with venv, for the chart and dashboard checks" python3-venv has_venv
    need "git, to test upgrades from the previous release" git has git
    need "OpenSSL, to create certificates" openssl has openssl
    need "ip, for tests with network namespaces" iproute2 has ip
    need "HAProxy, to check its configuration" haproxy has_haproxy
    need "Prometheus and promtool, to check alerts" prometheus has promtool
    need "systemd-analyze, to check the units" systemd has systemd-analyze
    need "a Docker engine, for the container tests" docker.io has dockerd
    need "docker-compose 1.29, for the container tests" docker-compose has docker-compose
    need "an image registry, to push to" docker-registry has docker-registry
    need "iptables, for the Docker engine" iptables has_iptables
    need "debootstrap, for a base image if none can be pulled" debootstrap has_debootstrap
fi
if [ "$purpose" = arm64 ] && [ "$(uname -m)" != aarch64 ]; then
    need "a C++ compiler for arm64" g++-aarch64-linux-gnu has aarch64-linux-gnu-g++
    need "QEMU, to run the arm64 binary" qemu-user has qemu-aarch64
fi
if [ "$purpose" = bench ]; then
    need "the mosquitto broker, to compare with" mosquitto has_mosquitto
    need "PostgreSQL, to which sinks write" postgresql has_postgres
    need "NATS, to compare with" nats-server has_nats
fi

if [ "${#missing_packages[@]}" -gt 0 ]; then
    if ! command -v apt-get >/dev/null 2>&1; then
        echo "setup: please install these with your system's package manager, then try again:" >&2
        printf '  - %s\n' "${missing_descriptions[@]}" >&2
        exit 1
    fi
    as_root=()
    if [ "$(id -u)" -ne 0 ]; then
        if ! command -v sudo >/dev/null 2>&1; then
            echo "setup: as root, please run: apt-get install ${missing_packages[*]}" >&2
            exit 1
        fi
        as_root=(sudo)
    fi
    echo "setup: installing ${missing_packages[*]}"
    "${as_root[@]}" apt-get update -qq || echo "setup: apt-get update failed; using the existing package lists" >&2
    if ! "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -qq --no-install-recommends "${missing_packages[@]}" >/dev/null; then
        echo "setup: could not install ${missing_packages[*]}: please install them manually, then try again" >&2
        exit 1
    fi
    # These packages start services on well-known ports. The tests start their own instances.
    for service in mosquitto nats-server prometheus haproxy nginx postgresql pgbouncer docker-registry; do
        [[ " ${missing_packages[*]} " = *" $service "* ]] || continue
        if [ -d /run/systemd/system ]; then
            "${as_root[@]}" systemctl disable --quiet --now "$service.service" || true
        else
            # systemd is not running now, but may start the service after a reboot.
            "${as_root[@]}" service "$service" stop >/dev/null 2>&1 || true
            "${as_root[@]}" update-rc.d "$service" disable >/dev/null 2>&1 || true
            "${as_root[@]}" systemctl disable --quiet "$service.service" >/dev/null 2>&1 || true
        fi
    done
fi

# The manual needs no Rust.
[ "$purpose" != docs ] || exit 0

# Prints the highest version number.
newest() { printf '%s\n' "$@" | sort -V | tail -n 1; }

# Node.js runs Biome, mqtt.js and the browser tests. The packages of Debian and Ubuntu are too old.
if [ "$purpose" = lint ] || [ "$purpose" = test ]; then
    required="$(cat .node-version)"
    found="$(node --print process.versions.node 2>/dev/null || echo 0)"
    if [ "$(newest "$found" "$required")" != "$found" ] || ! has npm >/dev/null; then
        echo "setup: install Node.js $required or newer with npm, then try again." >&2
        exit 1
    fi
fi

required="$(sed -n 's/^channel = "\(.*\)"/\1/p' rust-toolchain.toml)"
if ! command -v cargo >/dev/null 2>&1; then
    echo "setup: cargo is missing. Install Rust $required or newer with rustup (https://rustup.rs), then try again." >&2
    exit 1
fi
# With rustup, this also installs the toolchain in rust-toolchain.toml.
if ! found="$(cargo --version)"; then
    echo "setup: cannot run cargo. With rustup, try: rustup toolchain install $required" >&2
    exit 1
fi
found="$(echo "$found" | cut -d ' ' -f 2)"
if [ "$(newest "$found" "$required")" != "$found" ]; then
    echo "setup: Rust $found is too old: $required or newer is needed. Install it with rustup (https://rustup.rs)." >&2
    exit 1
fi
if [ "$purpose" = arm64 ] && [ ! -d "$(rustc --print target-libdir --target aarch64-unknown-linux-gnu)" ]; then
    rustup target add aarch64-unknown-linux-gnu
fi
