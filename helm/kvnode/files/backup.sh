# Save a snapshot, check it, then delete old snapshots. Nothing is deleted if the save or the check fails.
if [ -n "${S3_CA_CERT:-}" ]; then
    AWS_CA_BUNDLE=$(mktemp) && export AWS_CA_BUNDLE && printf '%s\n' "$S3_CA_CERT" > "$AWS_CA_BUNDLE"
fi
if [ -n "${S3_URL:-}" ]; then
    exec kvnode snapshot save ${TIMEOUT:+--timeout "$TIMEOUT"} ${VERIFY:+--verify} --keep "$KEEP" --keep-days "${KEEP_DAYS:-0}" "$S3_URL"
fi
# Other releases may share the claim, so the patterns below match only $NAME followed directly by a timestamp.
file=/backup/$NAME-$(date -u +%Y%m%dT%H%M%SZ).snap
kvnode snapshot save ${TIMEOUT:+--timeout "$TIMEOUT"} ${VERIFY:+--verify} "$file.part"
kvnode snapshot inspect "$file.part"
mv "$file.part" "$file"
rm -f "/backup/$NAME"-????????T??????Z.snap.part
# Never delete the new snapshot, even if a wrong clock gave other snapshots a later timestamp.
others() { ls -1 "/backup/$NAME"-????????T??????Z.snap | grep -vxF "$file" | sort -r; }
if [ "$KEEP" -gt 0 ]; then
    others | tail -n "+$KEEP" | while read -r old; do rm -f "$old"; done
fi
if [ "${KEEP_DAYS:-0}" -gt 0 ]; then
    limit=/backup/$NAME-$(date -u -d "@$(($(date +%s) - 86400 * KEEP_DAYS))" +%Y%m%dT%H%M%SZ).snap
    others | while read -r old; do [ "$(printf '%s\n' "$old" "$limit" | sort | head -n 1)" = "$limit" ] || rm -f "$old"; done
fi
ls -l "/backup/$NAME"-????????T??????Z.snap
