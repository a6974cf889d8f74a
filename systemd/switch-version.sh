#!/bin/sh
# Restart the node with another installation of kvnode. Run it as root; see docs/operations/upgrades.md.
#
# Usage: switch-version.sh ENVIRONMENT
#
# /opt/kvnode becomes a link to that virtual environment, and /opt/kvnode-previous one to the present environment.
# Each environment keeps the unit that it ran with. If the node does not start, the present environment returns.
set -eu
umask 022
UNIT=/etc/systemd/system/kvnode.service

[ $# = 1 ] || { echo "usage: $0 ENVIRONMENT, such as /opt/kvnode-previous" >&2; exit 2; }
[ -x "$1/bin/kvnode" ] || { echo "$1 is not an installation of kvnode; nothing was changed" >&2; exit 2; }
target=$(realpath "$1")
present=$(realpath /opt/kvnode)
[ "$target" != "$present" ] || { echo "/opt/kvnode already is $target; nothing was changed" >&2; exit 2; }

start() {
    ln -sfnT "$1" /opt/kvnode && install -m 0644 "$1/kvnode.service" $UNIT &&
        systemctl daemon-reload && systemctl start kvnode
}

[ -e "$target/kvnode.service" ] || cp "$(dirname "$0")/kvnode.service" "$target/"
cp $UNIT "$present/"
systemctl stop kvnode
if [ ! -L /opt/kvnode ]; then
    # The programs of the first installation name /opt/kvnode, so they work again whenever that leads to them.
    present=$(mktemp -d /opt/kvnode-first-XXXXXX)
    mv -T /opt/kvnode "$present"
fi
if start "$target"; then
    ln -sfnT "$present" /opt/kvnode-previous
    echo "The node runs from $target. To go back: sh $0 /opt/kvnode-previous" >&2
    exit 0
fi
echo "The node did not start from $target; journalctl -u kvnode has the reason. Returning to $present." >&2
systemctl stop kvnode
systemctl reset-failed kvnode || true
start "$present"
exit 1
