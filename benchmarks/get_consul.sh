#!/bin/sh
# Download Consul 1.8.7 from Debian bullseye into a cache directory, without installing it.
#
#   benchmarks/get_consul.sh [FOLDER]      default: .cache/consul in the repository root
#
# Prints the executable's path on stdout and everything else on stderr. Skips the download if it is cached.
# bullseye is the last Debian release with a `consul` package, and that version has a free licence. apt uses
# private sources, lists and cache, so the machine's package state is neither read nor changed. Signatures
# are verified as usual.
set -eu

root=$(CDPATH='' cd -- "$(dirname -- "$0")/.." && pwd)
folder=${1:-$root/.cache/consul}
binary=$folder/root/usr/bin/consul

if [ -x "$binary" ]; then
    echo "$binary"
    exit 0
fi
for tool in apt-get dpkg; do
    command -v "$tool" >/dev/null || { echo "get_consul: $tool was not found; set CONSUL_BIN instead" >&2; exit 1; }
done

# Use the machine's configured mirror, so that no other server is contacted.
mirror=${DEBIAN_MIRROR:-$(
    sed -n -e 's/^URIs:[[:space:]]*\([^[:space:]]*\).*/\1/p' \
        -e 's/^deb \(\[[^]]*\] \)\{0,1\}\([^[:space:]]*\).*/\2/p' \
        /etc/apt/sources.list.d/debian.sources /etc/apt/sources.list 2>/dev/null | head -n 1
)}
mirror=${mirror:-http://deb.debian.org/debian}

mkdir -p "$folder/lists/partial" "$folder/cache/archives/partial" "$folder/root"
echo "deb $mirror bullseye main" >"$folder/sources.list"

own_apt() {
    apt-get -q \
        -o Dir::Etc::sourcelist="$folder/sources.list" -o Dir::Etc::sourceparts=- \
        -o Dir::State::lists="$folder/lists" -o Dir::Cache="$folder/cache" \
        -o Dir::State::status=/dev/null -o APT::Sandbox::User="$(id -un)" \
        -o Acquire::Languages=none "$@"
}

cd "$folder"
own_apt update >&2
own_apt download consul >&2
dpkg -x "$(ls -t consul_*.deb | head -n 1)" "$folder/root"
rm -rf "$folder/lists" "$folder/cache" # frees tens of megabytes
"$binary" version >&2
echo "$binary"
