# Restore a snapshot into a new cluster. This must be idempotent, because Argo CD runs it on every sync. It fails if the
# cluster has keys, unless this script restored them. If SNAPSHOT is a directory, its newest snapshot is used.
if [ -n "${S3_CA_CERT:-}" ]; then
    AWS_CA_BUNDLE=$(mktemp) && export AWS_CA_BUNDLE && printf '%s\n' "$S3_CA_CERT" > "$AWS_CA_BUNDLE"
fi
tries=0
attempts=0
until [ "$attempts" -ge 5 ]; do
    if keys=$(kvnode kv list --count); then
        if [ "$keys" != 0 ]; then
            if [ "$(kvnode kv list --count kvnode/restored)" = 0 ]; then
                echo "the cluster already has keys; to replace them, run: kvnode snapshot restore" >&2
                exit 1
            fi
            echo "already restored from $(kvnode kv get kvnode/restored)"
            exit 0
        fi
        if [ -d "$SNAPSHOT" ]; then
            SNAPSHOT=$(ls -1 "$SNAPSHOT"/*.snap | sort | tail -n 1)
        fi
        kvnode snapshot inspect ${TIMEOUT:+--timeout "$TIMEOUT"} "$SNAPSHOT"
        # --once writes the key kvnode/restored with the data, so the next attempt can detect success if the response is
        # lost.
        kvnode snapshot restore ${TIMEOUT:+--timeout "$TIMEOUT"} --once "$SNAPSHOT" && exit 0
        attempts=$((attempts + 1))
    fi
    tries=$((tries + 1))
    [ "$tries" -lt 120 ] || { echo "the cluster is not responding" >&2; exit 1; }
    sleep 2
done
exit 1
