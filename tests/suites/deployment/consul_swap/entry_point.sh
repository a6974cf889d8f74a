#!/bin/sh
# Starts Consul's binary with the arguments that the entry point of Consul's image would pass. That image cannot be
# pulled in the tests. Its change of user is omitted.
set -e
data=${CONSUL_DATA_DIR:-/consul/data} config=${CONSUL_CONFIG_DIR:-/consul/config}
mkdir -p "$data" "$config"
[ -z "$CONSUL_LOCAL_CONFIG" ] || printf '%s\n' "$CONSUL_LOCAL_CONFIG" >"$config/local.json"
[ "$1" = agent ] || exec "$@"
shift
exec consul agent "-data-dir=$data" "-config-dir=$config" \
    ${CONSUL_BIND_INTERFACE:+"-bind={{ GetInterfaceIP \"$CONSUL_BIND_INTERFACE\" }}"} \
    ${CONSUL_CLIENT_INTERFACE:+"-client={{ GetInterfaceIP \"$CONSUL_CLIENT_INTERFACE\" }}"} "$@"
