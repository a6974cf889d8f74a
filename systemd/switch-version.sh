#!/bin/sh
# Restart the node with another installation of kvnode. Run it as root; see docs/operations/upgrades.md.
#
# Usage: switch-version.sh ENVIRONMENT
#
# /opt/kvnode becomes a link to that virtual environment, and /opt/kvnode-previous one to the version that it replaces.
# Each environment keeps the unit that it ran with. If the node does not start, the present environment returns.
# After an interruption, run the same command again.
set -eu
trap '' HUP PIPE # a lost connection must not leave the node stopped
umask 022
UNIT=/etc/systemd/system/kvnode.service
PREVIOUS=/opt/kvnode-previous

version() { "$1/bin/python" -I -c 'import kvnode; print(kvnode.__version__)'; }

start() {
    ln -sfnT "$1" /opt/kvnode && install -m 0644 "$1/kvnode.service" $UNIT &&
        systemctl daemon-reload && systemctl start kvnode
}

[ $# = 1 ] || { echo "usage: $0 ENVIRONMENT, such as $PREVIOUS" >&2; exit 2; }
new=$(version "$1") || { echo "$1 is not an installation of kvnode; nothing was changed" >&2; exit 2; }

if [ ! -L /opt/kvnode ]; then
    # The programs of the first installation name /opt/kvnode, so they work whenever that leads to them.
    first=$(mktemp -d /opt/kvnode-first-XXXXXX)
    mv -T /opt/kvnode "$first"
    ln -sT "$first" /opt/kvnode
fi
target=$(realpath "$1") present=$(realpath /opt/kvnode) earlier=$(readlink $PREVIOUS || true)
old=$(version "$present" || echo "an unknown version")

if [ "$target" != "$present" ]; then
    [ -e "$target/kvnode.service" ] || cp "$(dirname "$0")/kvnode.service" "$target/"
    cp $UNIT "$present/"
    # Neither going back nor repeating an upgrade changes the way back.
    if [ -z "$earlier" ] || { [ "$target" != "$earlier" ] && [ "$new" != "$old" ]; }; then
        ln -sfnT "$present" $PREVIOUS
    fi
    systemctl stop kvnode
fi
if start "$target"; then
    echo "The node runs kvnode $new from $target." >&2
    exit 0
fi
echo "kvnode $new did not start; journalctl -u kvnode has the reason." >&2
[ "$target" != "$present" ] || exit 1
[ -z "$earlier" ] || ln -sfnT "$earlier" $PREVIOUS
systemctl stop kvnode
systemctl reset-failed kvnode 2>/dev/null || true # failed starts count toward a rate limit
start "$present"
echo "The node runs kvnode $old again." >&2
exit 1
