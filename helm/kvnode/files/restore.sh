# Restore a snapshot into a new cluster. This must be idempotent, because Argo CD runs it on every sync. It fails if the
# cluster has keys, unless this script restored them. If SNAPSHOT is a directory, its newest snapshot is used.
if [ -n "${S3_CA_CERT:-}" ]; then
    AWS_CA_BUNDLE=$(mktemp) && export AWS_CA_BUNDLE && printf '%s\n' "$S3_CA_CERT" > "$AWS_CA_BUNDLE"
fi
# Print the newest snapshot of a directory. Timestamps are comparable only within the backups of one cluster, so this fails
# if the names differ in more than their timestamp, unless SOURCE selects one name.
newest() {
    sources=$(ls -1 "$1" | sed -En 's/-[0-9]{8}T[0-9]{6}Z\.snap$//p; t; s/[-_.0-9:TZ]*\.snap$//p' | sort -u)
    if [ -z "${SOURCE:-}" ] && [ "$(echo "$sources" | wc -l)" -gt 1 ]; then
        echo "$1 has snapshots of several clusters:" $sources"; set restore.source to one, or restore.file to a file" >&2
        return 1
    fi
    found=$(ls -1 "$1" | grep -E "${SOURCE:+^$SOURCE-[0-9]+T[0-9]+Z}\.snap\$" | sort -V | tail -n 1)
    [ -n "$found" ] || { echo "$1 has no snapshot${SOURCE:+ of $SOURCE}; it contains:" $(ls "$1") >&2; return 1; }
    echo "$1/$found"
}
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
            SNAPSHOT=$(newest "$SNAPSHOT")
        fi
        # In images before 0.3.0, inspect has no --timeout.
        case $(kvnode snapshot inspect --help) in
        *--timeout*) kvnode snapshot inspect ${TIMEOUT:+--timeout "$TIMEOUT"} "$SNAPSHOT" ;;
        *) kvnode snapshot inspect "$SNAPSHOT" ;;
        esac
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
