#!/bin/sh
# Expand the volumes of a StatefulSet. Kubernetes rejects a new size in volumeClaimTemplates, so a plain `helm upgrade`
# fails. This script patches each claim and deletes the StatefulSet but not its pods. The next `helm upgrade` (or
# `kubectl apply -k`) recreates the StatefulSet with the new size and adopts the running pods.
#
# Usage: scripts/grow-volumes.sh NAMESPACE STATEFULSET SIZE        for example: default kvnode 5Gi
#
# Requires a StorageClass with allowVolumeExpansion. Safe to run again. Set KUBECTL to use a different kubectl.
set -eu

if [ $# -ne 3 ]; then
    sed -n 's/^# Usage: /usage: /p' "$0" >&2
    exit 2
fi
namespace=$1 name=$2 size=$3
kubectl() { command "${KUBECTL:-kubectl}" --namespace "$namespace" "$@"; }

claims=$(kubectl get pvc --output name | sed 's|.*/||' | grep -E "^data-$name-[0-9]+$" || true)
if [ -z "$claims" ]; then
    echo "no claims named data-$name-N in $namespace" >&2
    exit 1
fi

# Check all claims before changing any.
for claim in $claims; do
    class=$(kubectl get pvc "$claim" --output 'jsonpath={.spec.storageClassName}')
    if [ -z "$class" ] ||
        [ "$(kubectl get storageclass "$class" --output 'jsonpath={.allowVolumeExpansion}')" != true ]; then
        echo "$claim: its StorageClass '$class' does not allow volume expansion" >&2
        exit 1
    fi
done

for claim in $claims; do
    kubectl patch pvc "$claim" --type merge \
        --patch "{\"spec\":{\"resources\":{\"requests\":{\"storage\":\"$size\"}}}}"
done

# Record the pod count now, because the upgrade cannot look it up once the StatefulSet is gone.
shown='jsonpath={.spec.replicas}{.metadata.labels.app\.kubernetes\.io/component}'
present=$(kubectl get statefulset "$name" --ignore-not-found --output "$shown")
replicas=${present%%[!0-9]*}
case $present in
*reader) values="readReplicas.size=$size,readReplicas.replicas=$replicas" ;;
*) values="persistence.perPod.size=$size,replicas=${replicas:-NUMBER_OF_PODS}" ;;
esac

# The orphaned pods keep running but have no controller, so recreate the StatefulSet promptly.
kubectl delete statefulset "$name" --cascade=orphan --ignore-not-found

cat >&2 <<END

Now recreate the StatefulSet with the new size:

    helm upgrade RELEASE helm/kvnode --namespace $namespace --reset-then-reuse-values --set $values

"helm rollback" to an earlier revision then fails with "updates to statefulset spec ... are forbidden", because that
revision has the old size. Upgrade with its values instead:

    helm get values RELEASE --namespace $namespace --revision N --output yaml |
        helm upgrade RELEASE helm/kvnode --namespace $namespace --reset-values --values -

If "kubectl describe pvc" shows FileSystemResizePending, the volumes cannot be expanded while in use.
In that case, restart the pods: kubectl --namespace $namespace rollout restart statefulset $name
END
