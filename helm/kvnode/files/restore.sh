# Put a snapshot into a new cluster, once: Argo CD runs this at every sync. Where there are keys already it is refused, unless
# they were restored by this. SNAPSHOT may be a folder: its newest one.
if [ -n "${S3_CA_CERT:-}" ]; then
    AWS_CA_BUNDLE=$(mktemp) && export AWS_CA_BUNDLE && printf '%s\n' "$S3_CA_CERT" > "$AWS_CA_BUNDLE"
fi
tries=0
attempts=0
until [ "$attempts" -ge 5 ]; do
    if keys=$(kvnode kv list --count); then
        if [ "$keys" != 0 ]; then
            if [ "$(kvnode kv list --count kvnode/restored)" = 0 ]; then
                echo "refused: the cluster holds keys already; restore by hand: kvnode snapshot restore" >&2
                exit 1
            fi
            echo "restored already, from $(kvnode kv get kvnode/restored)"
            exit 0
        fi
        if [ -d "$SNAPSHOT" ]; then
            SNAPSHOT=$(ls -1 "$SNAPSHOT"/*.snap | sort | tail -n 1)
        fi
        kvnode snapshot inspect ${TIMEOUT:+--timeout "$TIMEOUT"} "$SNAPSHOT"
        # With the data comes the key kvnode/restored: if the answer is lost, the next look tells what became of it.
        kvnode snapshot restore ${TIMEOUT:+--timeout "$TIMEOUT"} --once "$SNAPSHOT" && exit 0
        attempts=$((attempts + 1))
    fi
    tries=$((tries + 1))
    [ "$tries" -lt 120 ] || { echo "the cluster does not answer" >&2; exit 1; }
    sleep 2
done
exit 1
