#!/bin/bash
# On a clean Debian with systemd and the output of `make package` in dist/: install, start, publish, upgrade, remove.
set -euxo pipefail

within_a_minute() { timeout 60 bash -c "until $1; do sleep 0.1; done"; }
start() {
    systemctl start holdfast
    within_a_minute "holdfast healthcheck --ready"
}
main_pid() { systemctl show --value --property MainPID holdfast; }

(cd dist && sha256sum --check SHA256SUMS)
dpkg --install dist/holdfast_*.deb
# Minimal images do not unpack /usr/share/man, so check the contents of the package.
dpkg-deb --fsys-tarfile dist/holdfast_*.deb | tar -xO ./usr/share/man/man1/holdfast.1.gz | gunzip | cmp - <(holdfast man)
tar -xzOf dist/holdfast-*.tar.gz --wildcards '*/holdfast.1' | grep -i '^\.TH "\?holdfast'
test "$(main_pid)" = 0
test "$(stat -c '%U:%G %a' /etc/holdfast /var/lib/holdfast | xargs)" = "root:holdfast 2750 holdfast:holdfast 750"
bash -ec '. /usr/share/bash-completion/completions/holdfast; complete -p holdfast'
printf '[storage]\nmin_free_disk = "0"\n' >>/etc/holdfast/holdfast.toml
start
holdfast publish kept --qos 1 --retain -m "before the upgrade"

dpkg-deb --raw-extract dist/holdfast_*.deb /tmp/next
sed -i 's/^Version: .*/&.1/' /tmp/next/DEBIAN/control
dpkg-deb -Znone --build /tmp/next /tmp/next.deb
before=$(main_pid)
dpkg --install /tmp/next.deb
test "$(main_pid)" = "$before"
holdfast healthcheck --ready
grep min_free_disk /etc/holdfast/holdfast.toml
systemctl stop holdfast
start
holdfast retained get kept | grep "before the upgrade"

dpkg --remove holdfast
test "$(main_pid)" = 0
test ! -e /usr/bin/holdfast -a -e /etc/holdfast/holdfast.toml
dpkg --purge holdfast
test ! -e /etc/holdfast -a -d /var/lib/holdfast/log

# The binary from the archive runs in a root without libraries, reads the same data, and resolves host names.
mkdir -p /bare/{dev,etc,var/lib}
mount --rbind /dev /bare/dev
tar -xzf dist/holdfast-*.tar.gz -C /bare --strip-components 1
cp -a /var/lib/holdfast /bare/var/lib/
echo "127.0.0.1 localhost" >/bare/etc/hosts
echo "hosts: mdns4 [UNAVAIL=return]" >/bare/etc/nsswitch.conf
chroot /bare /holdfast run --config /holdfast.toml --set storage.min_free_disk=0 &
node=$!
# After a failure, the broker would keep the output of this script open.
trap 'kill "$node" 2>/dev/null || true' EXIT
within_a_minute "chroot /bare /holdfast healthcheck --ready"
chroot /bare /holdfast publish more --qos 1 -m hello --url mqtt://localhost
chroot /bare /holdfast retained get kept | grep "before the upgrade"
kill "$node" && wait "$node"
