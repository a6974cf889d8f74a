# Restore a snapshot into a new cluster. This must be idempotent, because Argo CD runs it on every sync. It fails if the
# cluster has keys, unless this script restored them. If SNAPSHOT is a directory, its newest snapshot is used.
# It exits with 3, which the Job does not retry, if the operator must decide: the snapshot has no tokens, or the restore
# skipped records. A retry of the latter would report success.
if [ -n "${S3_CA_CERT:-}" ]; then
    AWS_CA_BUNDLE=$(mktemp) && export AWS_CA_BUNDLE && printf '%s\n' "$S3_CA_CERT" > "$AWS_CA_BUNDLE"
fi
# Convert file names to their sources: NAME.NAMESPACE, or only NAME for chart 0.2.0 and other programs.
sources() { sed -En 's/-[0-9]{8}T[0-9]{6}Z(\.[a-z0-9-]+)?\.snap$/\1/p; t; s/[-_.0-9:TZ]*\.snap$//p'; }
# Print the newest snapshot of a directory, or of SOURCE in it. This fails if the snapshot could be another cluster's.
newest() {
    case ${SOURCE:-} in
    "") # Manual snapshots, such as before.snap, count only if there is no scheduled one.
        pattern='.-[0-9]{8}T[0-9]{6}Z(\.[a-z0-9-]+)?'
        ls -1 "$1" | grep -E "$pattern\.snap\$" > /dev/null || pattern= ;;
    *.*) pattern="^${SOURCE%%.*}-[0-9]{8}T[0-9]{6}Z(\.${SOURCE#*.})?" ;;
    *) pattern="^$SOURCE-[0-9]{8}T[0-9]{6}Z(\.[a-z0-9-]+)?" ;;
    esac
    files=$(ls -1 "$1" | grep -E "$pattern\.snap\$" | sort -V)
    [ -n "$files" ] || { echo "$1 has no snapshot${SOURCE:+ of $SOURCE}; it contains:" $(ls "$1") >&2; return 1; }
    found=$(echo "$files" | tail -n 1)
    last=$(echo "$found" | sources)
    writers=$(echo "$files" | sources | uniq)
    if [ -n "${SOURCE:-}" ] && [ "$last" = "${last%.*}" ] && [ "$writers" != "$SOURCE" ]; then
        echo "$1/$found has no namespace in its name, so it may be from another cluster; set restore.file instead of restore.source" >&2
        return 1
    fi
    # Accept one writer, one that was upgraded from chart 0.2.0, and one that SOURCE names in full.
    if [ "$writers" != "$last" ] && [ "$writers" != "$(printf '%s\n' "${last%.*}" "$last")" ] && [ "$last" != "${SOURCE:-}" ]; then
        echo "$1 has snapshots of several clusters:" $(echo "$writers" | sort -u)"; set restore.source to one, or restore.file to a file" >&2
        return 1
    fi
    echo "$1/$found"
}
case $SNAPSHOT in
s3://*) set -- ${SOURCE:+--source "$SOURCE"} ;;
esac
# Print the number of keys. Nodes that wait for this restore have none, and reject the request.
count_keys() {
    # The command retries that rejection until its timeout, so a short attempt goes first.
    case $(kvnode kv list --count --timeout 1 2>&1) in
    *await_restore*) echo 0; return ;;
    esac
    reply=$(kvnode kv list --count 2>&1) && { echo "$reply" | tail -n 1; return; }
    case $reply in
    *await_restore*) echo 0 ;;
    *) echo "$reply" >&2; return 1 ;;
    esac
}
tries=0
attempts=0
until [ "$attempts" -ge 5 ]; do
    if keys=$(count_keys); then
        if [ "$keys" != 0 ]; then
            if [ "$(kvnode kv list --count kvnode/restored)" = 0 ]; then
                echo "the cluster already has keys; to replace them, run: kvnode snapshot restore" >&2
                exit 1
            fi
            echo "already restored from $(kvnode kv get kvnode/restored)"
            echo "if that restore skipped records, the pod that received it logged restore_skipped"
            exit 0
        fi
        if [ -d "$SNAPSHOT" ]; then
            SNAPSHOT=$(newest "$SNAPSHOT")
        fi
        summary=$(kvnode snapshot inspect ${TIMEOUT:+--timeout "$TIMEOUT"} "$@" "$SNAPSHOT") || {
            case $SNAPSHOT in
            s3://*/) echo "in the chart, the address is restore.s3Url, and --source is restore.source" >&2 ;;
            esac
            echo "if the snapshot is encrypted, restore.identity must name the Secret with its private key" >&2
            exit 1
        }
        printf '%s\n' "$summary"
        if [ -n "${REQUIRE_TOKENS:-}" ] && ! printf '%s\n' "$summary" | grep -q '^ *ACLToken '; then
            echo "nothing was restored: the snapshot has no ACL tokens, so this release would deny its clients." \
                "Uninstall it, and install it again with acl.enabled=true (clients need a new token)" \
                "or acl.enabled=false (every client may read and write all data)" >&2
            exit 3
        fi
        # --once writes the key kvnode/restored with the data, so the next attempt can detect success if the response is
        # lost.
        kvnode snapshot restore ${TIMEOUT:+--timeout "$TIMEOUT"} "$@" --once "$SNAPSHOT" && exit 0
        if [ $? = 3 ]; then
            [ -z "${ALLOW_SKIPPED:-}" ] || exit 0
            echo "the cluster now serves the snapshot without the records above; to accept that and complete the release," \
                "run helm upgrade with the same values (restore.allowSkipped accepts it in advance)" >&2
            exit 3
        fi
        attempts=$((attempts + 1))
    fi
    tries=$((tries + 1))
    [ "$tries" -lt 120 ] || { echo "the cluster is not responding" >&2; exit 1; }
    sleep 2
done
exit 1
