# Write a key, read it from every pod, transfer leadership and read it again. The pod spec sets PODS and VALUE.
key=helm-test/$VALUE
leader() { kvnode members --output json | python3 -c 'import json, sys; print(*[m["name"] for m in json.load(sys.stdin) if m["leader"]])'; }
read_everywhere() {
    for pod in $PODS; do
        found=$(kvnode kv get --http-addr "$pod" "$key")
        [ "$found" = "$VALUE" ] || { echo "$pod returned '$found'" >&2; exit 1; }
    done
    echo "every pod returned the value"
}

kvnode kv put "$key" "$VALUE"
read_everywhere
before=$(leader)
case $PODS in
*" "*)
    kvnode operator raft transfer-leader
    tries=0
    while after=$(leader) && { [ -z "$after" ] || [ "$after" = "$before" ]; }; do
        tries=$((tries + 1))
        [ "$tries" -lt 30 ] || { echo "$before is still the leader" >&2; exit 1; }
        sleep 1
    done
    echo "$before transferred leadership to $after"
    read_everywhere
    ;;
esac
kvnode kv delete "$key"
echo "kvnode works"
