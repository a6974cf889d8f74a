#!/usr/bin/env bash
# An application that uses curl, which opens a connection for each request. See `rotation.Applications`.
# Unlike the others, it addresses the Service by its name.
set -eu
name=$1 address=$2 target=$3 session="" port=0
ids=("$name"-{steady,flaky}-{ttl,http})

put() {
    curl --silent --fail-with-body --max-time 3 --request PUT --header "X-Consul-Token: $TOKEN" \
        --resolve "kv-kvnode:8500:$address" --data "${2:-}" "http://kv-kvnode:8500/v1/$1"
}

hold_lock() {
    [ -n "$session" ] || session=$(put session/create '{"TTL": "30s", "LockDelay": "0s"}' | grep -oE '[0-9a-f-]{36}') || return
    case $(put "session/renew/$session") in
    *"not found"*) session="" ;;
    *) put "kv/lock/$name?acquire=$session" "$name" ;;
    esac
}

for id in "${ids[@]}"; do
    check='{"TTL": "30s"}'
    [[ $id = *ttl ]] || check="{\"HTTP\": \"$target/$id\", \"Interval\": \"2s\"}"
    put agent/service/register "{\"Name\": \"app\", \"ID\": \"$id\", \"Address\": \"$name.test\", \"Port\": $((++port)), \"Check\": $check}"
done
# `read` returns 1 at the end of the input, and more than 128 after its timeout.
while read -rt 1 || [ $? -gt 128 ]; do
    hold_lock || true
    put "agent/check/pass/service:${ids[0]}" || true
    [ -e failing ] || put "agent/check/pass/service:${ids[2]}" || true
done >/dev/null
for id in "${ids[@]}"; do put "agent/service/deregister/$id"; done
put "session/destroy/$session" >/dev/null
