#!/bin/sh
# Builds the image for `make image`, and puts it where a Kubernetes cluster finds it.
#
# Usage: sh scripts/build_image.sh [DESTINATION [OPTION OF docker build ...]]
# The destination is kind, minikube, a registry such as registry.example/team, or empty to only build.
set -eu
cd "$(dirname "$0")/.."

fail() {
    echo "make image: $1" >&2
    exit 2
}

require() {
    command -v "$1" >/dev/null || fail "$1 is not on PATH; install it first"
}

destination=${1:-}
[ $# -eq 0 ] || shift
repository=kvnode
values=

# Check everything first, because the build takes minutes.
require docker
case ${destination%%/*} in
kind | minikube)
    require "$destination"
    ;;
*.* | *:[0-9]* | localhost)
    repository=${destination%/}/kvnode
    values=" --set image.repository=$repository"
    ;;
*)
    # Docker would push any other name, such as a misspelled "kind", to Docker Hub.
    [ -z "$destination" ] ||
        fail "TO must be kind, minikube, or a registry such as registry.example/team, but is $destination"
    ;;
esac

version=$(sed -n 's/^__version__ = "\(.*\)"/\1/p' kvnode/__init__.py)
revision=$(git rev-parse HEAD 2>/dev/null || echo unknown)
image=$repository:$version
docker build --tag "$image" --build-arg "REVISION=$revision" "$@" .

case $destination in
"")
    echo "built $image" >&2
    exit
    ;;
kind) kind load docker-image "$image" ;;
minikube) minikube image load "$image" ;;
*) docker push "$image" ;;
esac
echo "to install $image: helm install kv helm/kvnode --namespace kv --create-namespace --wait$values" >&2
