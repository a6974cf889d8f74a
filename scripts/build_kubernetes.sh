#!/bin/sh
# Build a real Kubernetes (API server, controller manager, scheduler, kubelet and proxy) for
# tests/deployment/one_node.py. The source is the distribution's package: Debian 12 ships all of 1.20.2, and later
# releases ship only kubectl. Requires root (to install the compiler and containerd), 2 GB of disk space and about five
# minutes on two cores. The binaries are cached in ${XDG_CACHE_HOME:-~/.cache}/kvnode/kubernetes.
set -eu

target=${XDG_CACHE_HOME:-$HOME/.cache}/kvnode/kubernetes
programs="kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy"
[ -e "$target/complete" ] && exit 0

if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null 2>&1; then
    echo "this script requires root and apt-get" >&2
    exit 1
fi
export DEBIAN_FRONTEND=noninteractive
apt-get -qq update || true
apt-get -qq install --yes --no-install-recommends \
    golang-go dpkg-dev containerd containernetworking-plugins runc etcd-server conntrack iptables socat >/dev/null

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM  # without this, a signal would skip the EXIT trap

# Derive deb-src entries from the machine's apt sources without changing its configuration.
mkdir -p "$work/sources" "$work/lists/partial" "$work/cache/archives/partial"
for file in /etc/apt/sources.list /etc/apt/sources.list.d/*; do
    [ -f "$file" ] && sed -E 's/^Types: deb$/Types: deb-src/; s/^deb /deb-src /' "$file" >"$work/sources/$(basename "$file")"
done
set -- -o Dir::Etc::sourcelist=/dev/null -o Dir::Etc::sourceparts="$work/sources" \
    -o Dir::State::lists="$work/lists" -o Dir::Cache="$work/cache"
apt-get -qq "$@" update >/dev/null 2>&1 || true
(cd "$work" && apt-get -qq "$@" source --download-only kubernetes=1.20.* >/dev/null 2>&1) ||
    (cd "$work" && apt-get -qq "$@" source --download-only kubernetes >/dev/null)
mkdir -p "$work/go/src/k8s.io"
tree=$work/go/src/k8s.io/kubernetes
dpkg-source --no-check -x "$work"/kubernetes_*.dsc "$tree" >/dev/null 2>&1
cd "$tree"
for program in $programs; do
    [ -d "cmd/$program" ] || { echo "this release's source package has no $program" >&2; exit 1; }
done

# Keep the build cache until the end, so that an interrupted build resumes. Without -trimpath, the name of the temporary
# directory would be part of every cache key.
export GO111MODULE=off CGO_ENABLED=0 GOPATH="$work/go" GOCACHE="$target/build" GOFLAGS=-trimpath
version=v1.20.2
flags="-s -w"
for package in component-base/version client-go/pkg/version; do
    name=k8s.io/kubernetes/vendor/k8s.io/$package
    flags="$flags -X $name.gitVersion=$version -X $name.gitMajor=1 -X $name.gitMinor=20"
done

# The API server's OpenAPI definitions are generated code and are missing from the package.
go build -o "$work/openapi-gen" ./vendor/k8s.io/kube-openapi/cmd/openapi-gen
types=$(grep -rlE '^// \+k8s:openapi-gen=' --include='*.go' staging/src/k8s.io pkg/apis |
    grep -vE '_test|sample-|code-generator|examples|testdata' | xargs -n 1 dirname | sort -u |
    sed 's#^staging/src/##; t; s#^#k8s.io/kubernetes/#' | paste -sd, -)
GOROOT=$(go env GOROOT) "$work/openapi-gen" -i "$types" -p k8s.io/kubernetes/pkg/generated/openapi -O zz_generated.openapi \
    -h hack/boilerplate/boilerplate.generatego.txt -r "$work/violations" --output-base "$work/go/src" 2>"$work/said" ||
    { tail -n 5 "$work/said" >&2; exit 1; }

mkdir -p "$target"
for program in $programs; do
    echo "building $program" >&2
    go build -ldflags "$flags" -o "$target/$program" "./cmd/$program"
done

# The pause container holds a pod's namespaces open. As PID 1, it also reaps orphaned processes.
mkdir "$work/pause"
cat >"$work/pause/main.go" <<'END'
package main

import (
	"os"
	"os/signal"
	"syscall"
)

func main() {
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGCHLD)
	for got := range signals {
		if got != syscall.SIGCHLD {
			os.Exit(0)
		}
		for {
			if pid, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil); pid <= 0 || err != nil {
				break
			}
		}
	}
}
END
go build -ldflags "-s -w" -o "$target/pause" "$work/pause/main.go"
touch "$target/complete"
rm -rf "$target/build"
ls -l "$target" >&2
