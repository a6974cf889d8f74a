#!/usr/bin/env bash
# Run a three-node Kubernetes on this machine, for `make test-kubernetes`. Requires root.
#
# Usage: kubernetes.sh install | up | load ARCHIVE | run COMMAND... | check | down
#
# The control plane and each node (containerd, kubelet, kube-proxy) have their own network namespace, without a route to
# the outside. All share one PID and mount namespace, so `down` kills one process and the kernel removes the rest.
# Each claim gets an ext4 file system of the requested size. NetworkPolicies are not enforced.
set -euo pipefail

VERSION=1.34.3
NODES="1 2 3"
CONTROL=10.99.0.1
SELF=$(realpath "$0")
CACHE=$(realpath -m "$(dirname "$SELF")/../../../.cache")
PROGRAMS=$CACHE/kubernetes/$VERSION
STATE=$CACHE/kubernetes/state
export PATH=$STATE/bin:$PROGRAMS/bin:$PATH:/usr/sbin:/sbin KUBECONFIG=$STATE/admin.conf KUBECACHEDIR=$STATE/kubectl
export HELM_CACHE_HOME=$STATE/helm HELM_CONFIG_HOME=$STATE/helm HELM_DATA_HOME=$STATE/helm

install_programs() {
    if ! command -v containerd >/dev/null || ! command -v iptables >/dev/null || [ ! -e /usr/lib/cni/bridge ]; then
        apt-get -qq update
        DEBIAN_FRONTEND=noninteractive apt-get -qq install --yes --no-install-recommends \
            containerd containernetworking-plugins iptables >/dev/null
    fi
    [ ! -e "$PROGRAMS/complete" ] || return 0
    command -v micromamba >/dev/null || { echo "Kubernetes comes from conda-forge; install micromamba first" >&2; exit 1; }
    micromamba create --quiet --yes --prefix "$PROGRAMS" --override-channels --channel conda-forge \
        kubernetes-{server,node,client}=$VERSION coredns=1.8.4
    touch "$PROGRAMS/complete"
}

# Run a command in the network of a node, or of the control plane (0). `ip netns exec` would hide /sys/fs/cgroup.
on() { nsenter "--net=/run/netns/node$1" "${@:2}"; }

# Arguments: node, name of the log file, command. No component should ever exit, so `check` fails after one has.
start() { { on "$1" "${@:3}" || true; echo "$2" >>exited; } >"log/$2.log" 2>&1 </dev/null & }

require_components() {
    [ -s "$STATE/exited" ] || return 0
    while read -r name; do
        echo "the test cluster is broken, because $name has exited; $STATE/log/$name.log ends with:"
        tail -n 30 "$STATE/log/$name.log"
    done <"$STATE/exited" >&2
    return 1
}

await() {
    local deadline=$((SECONDS + 600))
    until "$@" >/dev/null 2>&1; do
        require_components
        [ $SECONDS -lt $deadline ] || { echo "timed out: $*; see $STATE/log" >&2; return 1; }
        sleep 2
    done
}

# Arguments: user, group.
write_kubeconfig() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token,$1,$1,$2" >>tokens.csv
    cat >"${1##*:}.conf" <<END
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: test}}]
users: [{name: test, user: {token: "$token"}}]
clusters: [{name: test, cluster: {server: "https://$CONTROL:6443", certificate-authority: "$STATE/ca.crt"}}]
END
}

isolate() {
    # containerd, CNI and the kubelet use fixed paths in these directories.
    for directory in /run /var/lib /var/log; do mount -t tmpfs tmpfs $directory; done
    # The kubelet would change these settings for the whole machine, so it gets ordinary files instead.
    for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
        local name=${setting%=*}
        echo "${setting#*=}" >"/run/${name#*/}"
        mount --bind "/run/${name#*/}" "/proc/sys/$name"
    done
    mount --make-rshared /
}

start_control_plane() {
    # Python rejects a CA without a key usage.
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.crt \
        -addext keyUsage=critical,digitalSignature,keyCertSign 2>/dev/null
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api -keyout api.key -out api.crt -CA ca.crt -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext \
        "subjectAltName=IP:$CONTROL,IP:10.96.0.1,DNS:kubernetes.default.svc,DNS:kubernetes.default.svc.cluster.local" 2>/dev/null
    openssl genrsa -out accounts.key 2048 2>/dev/null
    write_kubeconfig admin system:masters
    for node in $NODES; do write_kubeconfig "system:node:node$node" system:nodes; done
    ip netns add node0
    on 0 sh -ec "ip link set lo up; ip link add br0 type bridge; ip address add $CONTROL/24 dev br0; ip link set br0 up"
    start 0 etcd etcd --data-dir /run/etcd
    start 0 apiserver kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=$CONTROL \
        --advertise-address=$CONTROL --tls-cert-file=api.crt --tls-private-key-file=api.key \
        --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key \
        --service-account-issuer=https://kubernetes.default.svc.cluster.local --service-cluster-ip-range=10.96.0.0/16 \
        --token-auth-file=tokens.csv --authorization-mode=Node,RBAC --kubelet-preferred-address-types=InternalIP
    await on 0 curl --silent --fail --cacert ca.crt https://$CONTROL:6443/readyz
    # Without leader election, a component cannot lose its lease on a busy machine.
    start 0 controllers kube-controller-manager --kubeconfig=admin.conf --service-account-private-key-file=accounts.key \
        --root-ca-file=ca.crt --use-service-account-credentials --leader-elect=false --secure-port=0 \
        --flex-volume-plugin-dir=/run/flex --node-monitor-grace-period=5m
    start 0 scheduler kube-scheduler --kubeconfig=admin.conf --leader-elect=false --secure-port=0
    cat >Corefile <<END
.:53 {
    errors
    reload 2s
    kubernetes cluster.local in-addr.arpa ip6.arpa {
        kubeconfig $KUBECONFIG test
        ttl 30
    }
    loadbalance
}
END
    start 0 coredns coredns -conf Corefile
}

start_node() {
    local node=$1 home=$STATE/node$1 address=10.99.0.1$1
    mkdir -p "$home/cni"
    ip netns add "node$node"
    ip link add "veth$node" netns node0 type veth peer name eth0 netns "node$node"
    on 0 sh -ec "ip link set veth$node master br0 up; ip route add 10.244.$node.0/24 via $address"
    on "$node" sh -ec "ip link set lo up; ip address add $address/24 dev eth0; ip link set eth0 up
        ip route add default via $CONTROL; sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1"
    for other in $NODES; do
        [ "$other" = "$node" ] || on "$node" ip route add "10.244.$other.0/24" via "10.99.0.1$other"
    done
    cat >"$home/cni/pods.conflist" <<END
{"cniVersion": "0.4.0", "name": "pods$node", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
 "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.$node.0/24"}}]}
END
    cat >"$home/containerd.toml" <<END
version = 2
root = "$home/containerd"
state = "/run/node$node"
disabled_plugins = ["io.containerd.internal.v1.opt"]
grpc.address = "/run/node$node.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "$home/cni"
END
    cat >"$home/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/node$node.sock
cgroupsPerQOS: false
# Without a control group for each pod, the kubelet panics when it resizes one.
featureGates: {InPlacePodVerticalScaling: false}
enforceNodeAllocatable: []
failSwapOn: false
failCgroupV1: false
clusterDNS: [$CONTROL]
clusterDomain: cluster.local
resolvConf: ""
podLogsDir: $home/logs
volumePluginDir: /run/flex
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi}
END
    start "$node" "containerd$node" containerd --config "$home/containerd.toml"
    await test -S "/run/node$node.sock"
    start "$node" "kubelet$node" kubelet --config="$home/kubelet.yaml" --kubeconfig="node$node.conf" \
        --root-dir="$home/kubelet" --cert-dir="$home/pki" --hostname-override="node$node" --node-ip="$address" \
        --node-labels="topology.kubernetes.io/zone=zone$node"
    start "$node" "proxy$node" kube-proxy --kubeconfig=admin.conf --hostname-override="node$node" \
        --cluster-cidr=10.244.0.0/16 --conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 \
        --conntrack-tcp-timeout-close-wait=0
}

# Arguments: name, whether it is the default.
create_storage_class() {
    kubectl create --filename - <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: $1, annotations: {storageclass.kubernetes.io/is-default-class: "$2"}}
provisioner: kvnode.test/loop
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
END
}

# Create a volume for each claim that a scheduled pod uses. Like a network disk, it can be used on every node, unless
# its class is `local`.
provision_volumes() {
    local fields='{.metadata.uid} {.metadata.namespace} {.metadata.name} {.spec.resources.requests.storage}'
    fields+=' {.spec.accessModes[0]} {.spec.storageClassName} {.metadata.annotations.volume\.kubernetes\.io/selected-node}'
    kubectl get pvc --all-namespaces --watch --output "jsonpath=$fields"'{"\n"}' |
        while read -r uid namespace name size mode class node; do
            local path=$STATE/volumes/$uid
            if [ -z "$node" ] || [ -e "$path" ]; then continue; fi
            local where='{key: kubernetes.io/os, operator: Exists}'
            [ "$class" != local ] || where="{key: kubernetes.io/hostname, operator: In, values: [$node]}"
            mkdir -p "$path"
            truncate --size "${size}B" "$path.img"
            mkfs.ext4 -q -m 0 -E lazy_journal_init=1 "$path.img"
            mount -o loop,noinit_itable "$path.img" "$path"
            [ "$mode" != ReadWriteMany ] || chmod 777 "$path" # as NFS provisioners do
            kubectl create --validate=false --filename - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: pvc-$uid}
spec:
  storageClassName: $class
  capacity: {storage: $size}
  accessModes: [$mode]
  claimRef: {namespace: $namespace, name: $name, uid: $uid}
  local: {path: "$path"}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [$where]}]}}
END
        done
}

# The first process of the namespaces.
init() {
    cd "$STATE"
    isolate
    start_control_plane
    for node in $NODES; do start_node "$node"; done
    on 0 ip route add 10.96.0.0/16 via 10.99.0.11 # so that CoreDNS and the tests reach Services
    start 0 volumes "$SELF" provision
    for node in $NODES; do await on 0 kubectl wait --for=condition=Ready "node/node$node"; done
    touch ready
    while :; do sleep 3600 & wait $! || true; done
}

# Checkouts that share .cache/kubernetes also share the cluster.
is_up() { [ -e "$STATE/holder" ] && grep -qsF "${SELF##*/}" "/proc/$(<"$STATE/holder")/cmdline"; }

up() {
    ! is_up || { echo "the cluster is already running" >&2; exit 1; }
    [ -d /proc/sys/net/bridge ] || { echo "kube-proxy needs a kernel module; run: modprobe br_netfilter" >&2; exit 1; }
    rm -rf "$STATE"
    mkdir -p "$STATE/log" "$STATE/bin"
    ln -s "$CACHE/tools/helm-4" "$STATE/bin/helm"
    ln -s "$CACHE/tools/helm-3.17" "$STATE/bin/helm3"
    setsid unshare --net --pid --mount --fork --kill-child --mount-proc "$SELF" init >"$STATE/log/init.log" 2>&1 </dev/null &
    echo $! >"$STATE/holder"
    until [ -e "$STATE/ready" ]; do
        kill -0 $! 2>/dev/null || { cat "$STATE/log/init.log" >&2; exit 1; }
        sleep 1
    done
}

run() {
    is_up || { echo "the cluster is not running" >&2; exit 1; }
    local holder first
    holder=$(<"$STATE/holder")
    first=$(<"/proc/$holder/task/$holder/children")
    exec nsenter --target "${first% }" --pid --mount nsenter --net=/run/netns/node0 env --chdir "$PWD" "$@"
}

# Run ctr for every node.
ctr_all() { for node in $NODES; do "$SELF" run ctr --address "/run/node$node.sock" --namespace k8s.io "$@"; done; }

down() {
    is_up || return 0
    local containers
    containers=$(ctr_all containers list --quiet || true)
    kill -KILL "$(<"$STATE/holder")"
    sleep 3
    # Control groups outlive the namespaces.
    for id in $containers; do rmdir /sys/fs/cgroup/{,*/}k8s.io/"$id" 2>/dev/null || true; done
    rm -rf "$STATE/holder" "$STATE/volumes" "$STATE"/node?/containerd
}

case ${1:-} in
install) install_programs ;;
up | down | init) "$1" ;;
load) ctr_all images import "$2" ;;
run) run "${@:2}" ;;
check) require_components ;;
provision)
    create_storage_class standard true
    create_storage_class local false
    create_storage_class managed-nfs-storage false
    while :; do provision_volumes || sleep 1; done # the API server ends a watch after a while
    ;;
*)
    sed -n 's/^# Usage: /usage: /p' "$SELF" >&2
    exit 2
    ;;
esac
