#!/bin/sh
# Builds the image for `make image`, puts it where a Kubernetes cluster finds it, and prints the command that deploys it.
#
# Usage: sh scripts/build_image.sh [DESTINATION [OPTION OF docker build ...]]
# The destination is kind, k3d, minikube, a registry such as registry.example/team, or empty to only build.
set -eu
cd "$(dirname "$0")/.."

fail() {
    echo "make image: $1" >&2
    exit 2
}

has() { command -v "$1" >/dev/null; }

require() { has "$1" || fail "$1 is not on PATH; install it first"; }

# Print the platform of the nodes in kubectl's current context, if they all have the same.
cluster_platform() {
    architectures=$(kubectl get nodes --request-timeout=5s \
        --output 'jsonpath={range .items[*]}{.status.nodeInfo.architecture}{"\n"}{end}' 2>/dev/null | sort -u)
    case $architectures in
    "" | *[!a-z0-9]*) return 1 ;;
    *) echo "linux/$architectures" ;;
    esac
}

# Print a hash of the build's files and options. Unlike a commit ID, it covers uncommitted changes.
hash_inputs() {
    if has sha256sum; then sum=sha256sum; else sum="shasum -a 256"; fi
    # shellcheck disable=SC2086 # $sum may have arguments
    {
        echo "$(uname -m) ${DOCKER_DEFAULT_PLATFORM:-} $*"
        find Dockerfile README.md hatch_build.py pyproject.toml docker kvnode \
            -name __pycache__ -prune -o -type f -exec $sum {} +
    } | LC_ALL=C sort | $sum
}

load_by_name() {
    case $destination in
    kind) kind load docker-image "$@" ;;
    k3d) k3d image import --cluster "${K3D_CLUSTER_NAME:-k3s-default}" "$@" ;;
    minikube) minikube image load "$@" ;;
    esac
}

# kind, k3d and minikube look names up in Docker, so Podman's images need an archive.
load_by_archive() {
    folder=$(mktemp -d)
    trap 'rm -r "$folder"' EXIT
    "$engine" save --multi-image-archive --output "$folder/kvnode.tar" "$@"
    case $destination in
    kind) kind load image-archive "$folder/kvnode.tar" ;;
    *) load_by_name "$folder/kvnode.tar" ;;
    esac
}

destination=${1:-}
[ $# -eq 0 ] || shift
repository=kvnode

# Check everything first, because the build takes minutes.
engine=${CONTAINER_ENGINE:-}
if [ -z "$engine" ]; then
    if has podman && ! docker info >/dev/null 2>&1; then engine=podman; else engine=docker; fi
fi
require "$engine"
case ${destination%%/*} in
kind | k3d | minikube)
    require "$destination"
    ;;
*.* | *:[0-9]* | localhost)
    repository=${destination%/}/kvnode
    ;;
*)
    # Docker would push any other name, such as a misspelled "kind", to Docker Hub.
    [ -z "$destination" ] ||
        fail "TO must be kind, k3d, minikube, or a registry such as registry.example/team, but is $destination"
    ;;
esac

# A local cluster has this machine's architecture, but one that pulls from a registry may not.
case " $*" in
*" --platform"*) platform=given ;;
*) platform=${DOCKER_DEFAULT_PLATFORM:-} ;;
esac
note=
if [ "$repository" != kvnode ] && [ -z "$platform" ]; then
    if platform=$(cluster_platform); then
        set -- "--platform=$platform" "$@"
        note="the image is for $platform, like the nodes in kubectl's current context"
    else
        note="warning: the image is for this machine ($(uname -m)), because kubectl reports no single architecture of your nodes"
    fi
    note="$note; to choose another, add an option such as IMAGE_ARGS=--platform=linux/amd64"
    echo "$note" >&2
fi

version=$(sed -n 's/^__version__ = "\(.*\)"/\1/p' kvnode/__init__.py)
revision=$(git rev-parse HEAD 2>/dev/null || echo unknown)
build_id=$(printf %.12s "$(hash_inputs "$@")")
tag=$version-$build_id
name=$repository
load=load_by_name
# `docker` may be a wrapper around Podman.
case "$engine $("$engine" version 2>/dev/null | sed -n '/^Client:/p')" in
*[Pp]odman*)
    # Podman would expand the name to localhost/kvnode, and its default format has no HEALTHCHECK.
    [ "$name" != kvnode ] || name=docker.io/library/kvnode
    set -- --format=docker "$@"
    load=load_by_archive
    ;;
esac

{
    "$engine" build --tag "$name:$tag" --tag "$name:$version" \
        --build-arg "REVISION=$revision" --build-arg "BUILD_ID=$build_id" "$@" .
    case $destination in
    "") ;;
    kind | k3d | minikube) $load "$name:$tag" "$name:$version" ;;
    *) for each in "$tag" "$version"; do "$engine" push "$name:$each"; done ;;
    esac
    [ -z "$note" ] || echo "$note" # the build's output has buried it
    echo "built $repository:$tag, also tagged $version; to install or upgrade to it:"
} >&2
# A digest in the release's values would override the tag.
echo "helm upgrade --install kv helm/kvnode --namespace kv --create-namespace --reset-then-reuse-values --wait" \
    "--set image.repository=$repository,image.tag=$tag,image.digest="
