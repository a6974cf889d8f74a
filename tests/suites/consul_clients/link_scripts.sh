# The scripts of test_consul_link.py. Each begins at a line `## NAME`, and runs after these functions.
consul() { "$CONSUL" "$@"; echo "exit $?"; }
# An invalid or denied request exits with 2, as it did in earlier releases. Consul exits with 1.
invalid() { "$CONSUL" "$@"; code=$?; [ "$CONSUL" = "$REAL" ] && code=$((code + 1)); echo "exit $code"; }
index() { "$REAL" kv get -detailed "$1" | awk '/ModifyIndex/ {print $2}'; }
session() { curl -sX PUT "$CONSUL_HTTP_ADDR/v1/session/create" | cut -d'"' -f4; }
mask() { sed -E 's/[0-9a-f]{8}-[0-9a-f-]{27}/UUID/g; s/((Index|index|Size) +|Index": ?)[0-9]+/\1N/g'; }

## get
consul kv get app/a
consul kv get /app/empty
consul kv get 'ü b'
consul kv get no
invalid kv get

## get-recurse
consul kv get -recurse
consul kv get --recurse -base64 app/
consul kv get -recurse no

## get-detailed
consul kv get -detailed app/a | mask
consul kv get -detailed -recurse app | mask

## get-keys
consul kv get -keys
consul kv get -keys -separator= app
consul kv get -keys no

## http-flags
consul kv get -stale -datacenter dc1 -token= app/a
invalid kv get -datacenter=x app/a

## usage
invalid kv get -keys -bogus
invalid kv get a b
invalid kv put -flags=x a
invalid lock -bogus a b

## put
consul kv put -flags=0x10 a -5
consul kv put b; echo x | consul kv put c -
invalid kv put /d 1

## put-base64
echo aGk= > f
consul kv put -base64 a @f
invalid kv put c @no

## put-cas
i=$(index app/a); for v in 2 3; do consul kv put -cas -modify-index $i app/a $v; done
invalid kv put -cas app/a 4
consul kv put -cas=false app/empty 5

## put-acquire
s=$(session)
consul kv put -acquire -session=$s a 1
invalid kv put -acquire a 2
consul kv put -acquire -session=$(session) a 3
consul kv put -release -session $s a

## delete
consul kv delete /app/a
consul kv delete 'ü b'
invalid kv delete
consul kv delete -recurse app/b

## delete-all
consul kv delete -recurse

## delete-cas
for i in 1 $(index app/a); do consul kv delete -cas -modify-index=$i app/a; done
invalid kv delete -modify-index=1 app/empty
invalid kv delete -cas app/empty

## export
"$REAL" kv put "app/<" 1
consul kv export /app
consul kv export no

## import
"$REAL" kv export > f
"$REAL" kv delete -recurse
consul kv import @f
consul kv import - < f

## lock
consul lock -name n /l echo 'a  b' '$CONSUL_LOCK_HELD'
consul lock l A=1 printenv A
consul lock -shell=false -n 2 s echo '$A'

## lock-exit-code
consul lock -name n l 'exit 3'
consul lock -child-exit-code l 'exit 3'
invalid lock l

## lock-timeout
"$REAL" lock l '"$CONSUL" lock -timeout=1s l echo ran; echo exit $?'

## members
consul members
consul members -detailed -wan
consul members -status=failed

## operator
consul operator raft list-peers
consul operator raft remove-peer -id=unknown

## autopilot
consul operator autopilot set-config -max-trailing-logs=9 -cleanup-dead-servers=false
consul operator autopilot get-config
"$REAL" operator autopilot set-config -max-trailing-logs=250

## watch
consul watch -type=key -key=app/empty | mask
consul watch -type keyprefix -prefix app/b | mask
consul watch -type=key -key=no
consul watch -type=services
invalid watch -type=key

## watch-handler
consul watch -type=key -key=app/a 'tee f; ! grep -q Mg== f && "$REAL" kv put app/a 2' | mask

## watch-health
consul watch -type=service -service=consul -passingonly=true | grep -E '"(Service|Status)"'
consul watch -type=checks -state=passing | grep CheckID
consul watch -type=nodes | grep '"Node"'

## watch-event
n=e$$
"$REAL" event -name=$n 1 >&2
consul watch -type=event -name=$n  "grep -o 'Payload[^,]*' | tee f; ! grep -q Mg== f && $REAL event -name=$n 2 >&2"

## snapshot
consul snapshot save f | mask
consul kv delete app/a
consul snapshot restore f

## catalog
consul catalog datacenters -stale
consul catalog nodes -detailed
consul catalog services -tags | sed 's/ *$//'

## services
consul services register -name=web
consul maint -enable -service=web -reason=r
consul maint
consul services deregister -stale -id=web

## errors
invalid acl token list
invalid event
consul snapshot inspect no
invalid connect ca get-config

## keygen
"$CONSUL" keygen | base64 -d | wc -c

## tls
consul tls ca create
invalid tls ca create
consul tls cert create -server -dc=x
consul tls cert create -cli
consul tls cert create -cli
consul tls cert create -client
ls *.pem
