# Functions for programs.txt.

# http METHOD TARGET [BODY]: send a request to the node at the default address. "@-" reads the body from stdin.
http() { curl -gsS --fail-with-body -X "$1" "127.0.0.1:8500$2" ${3+--data-binary "$3"}; }
# put KEY=VALUE...
put() { for pair; do http PUT "/v1/kv/${pair%%=*}" "${pair#*=}" > /dev/null; done; }
# Use the node that has ACLs. $READER is a token that may only read the keys that start with "d".
secured() { export KVNODE_HTTP_ADDR=127.0.0.1:8501 CONSUL_HTTP_TOKEN=$MANAGEMENT; }
# Replace numbers that vary between runs, such as indexes and durations.
mask() { sed -E 's/[0-9a-f]{8}-[0-9a-f-]{27}/UUID/g; s/[0-9][0-9.]*(-dev)?/1/g'; }
# Print the header of the first table.
header() { grep -E '[^ ]  +[^ ]+  +[^ ]' | sed -n 1p; }
# render TEMPLATE
render() { printf '%s' "$1" > template; kvnode render template rendered; cat rendered; }
# import_file NAME CONTENT [OPTION...]
import_file() { printf "$2" > "$1"; kvnode kv import --prefix app/ "${@:3}" "$1"; }
# Run Python code in which kv is a synchronous or an asynchronous client.
sync_client() { python -c "from kvnode.client import SyncKvnodeClient; kv = SyncKvnodeClient()
$1"; }
async_client() { python -c "import asyncio; from kvnode.client import KvnodeClient
async def main():
    async with KvnodeClient() as kv:
        $1
asyncio.run(main())"; }
# starts [FLAG...]: start another node, and stop it once it serves requests. This fails if the node exits.
starts() {
    rm -f exited
    { kvnode agent --dev --http-port=8502 --peer-port=8302 --pid-file=pid "$@" >&2 || :; touch exited; } &
    # Releases up to 0.3.0 may never respond to a connection that arrives during their startup.
    until curl -sf --max-time 5 127.0.0.1:8502/health/ready > /dev/null && [ -s pid ]; do [ ! -e exited ]; sleep 0.1; done
    kill -KILL "$(cat pid)"
    wait
}
