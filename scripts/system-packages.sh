#!/bin/sh
# Installs the system packages that some tests and benchmarks use. kvnode itself needs none of them, and a test
# whose program is missing is skipped. Packages are installed only when this runs as root on a Debian-like
# system; otherwise the missing ones are listed. Always exits with 0.
set -u

# command:package
wanted="dnsmasq:dnsmasq-base dig:bind9-dnsutils wrk:wrk strace:strace ip:iproute2 etcd:etcd-server mkfs.ext4:e2fsprogs curl:curl git:git faketime:faketime podman:podman openssl:openssl runc:runc mmdebstrap:mmdebstrap postgres:postgresql systemctl:systemd setpriv:util-linux node:nodejs java:default-jre-headless redis-server:redis-server haproxy:haproxy socat:socat nft:nftables jq:jq lsof:lsof tinyproxy:tinyproxy-bin age:age chromium-headless-shell:chromium-headless-shell"

# Debian installs PostgreSQL's programs outside PATH, in one directory per version.
postgres=$(echo /usr/lib/postgresql/*/bin | tr ' ' ':')

packages=""
commands=""
for pair in $wanted; do
    command=${pair%%:*}
    if ! PATH="$PATH:/usr/sbin:/sbin:$postgres" command -v "$command" >/dev/null 2>&1; then
        packages="$packages ${pair#*:}"
        commands="$commands $command"
    fi
done
[ -z "$packages" ] && exit 0

if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null 2>&1; then
    echo "installing$packages" >&2
    export DEBIAN_FRONTEND=noninteractive
    timeout 120 apt-get -qq update >/dev/null 2>&1
    install="timeout 600 apt-get -qq -oDPkg::Lock::Timeout=120 install --yes --no-install-recommends"
    # shellcheck disable=SC2086
    $install $packages >/dev/null 2>&1 && exit 0
    # Install one at a time, so that an unavailable package does not block the others.
    missing=""
    for package in $packages; do
        $install "$package" >/dev/null 2>&1 || missing="$missing $package"
    done
    [ -z "$missing" ] && exit 0
    echo "could not install:$missing; tests that need them are skipped" >&2
else
    echo "not found:$commands; tests that need them are skipped (packages:$packages)" >&2
fi
exit 0
