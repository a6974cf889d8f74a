"""Limits the lifetime of a Job's permissions where neither Helm nor Argo CD deletes them."""

from kvnode.server.replication.kubernetes.api import ApiServer


async def delete_with_job(api: ApiServer, role_binding: str, job: str, uid: str) -> None:
    """Make a Job the owner of a RoleBinding, so that Kubernetes deletes the two together.

    Deleting the RoleBinding directly would not be enough: another ``kubectl apply`` would recreate it, but
    would not run a Job again that still exists.

    Raises:
        ApiServerFailed: The request failed. It is safe to retry.
    """
    path = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{api.namespace()}/rolebindings/{role_binding}"
    owner = {"apiVersion": "batch/v1", "kind": "Job", "name": job, "uid": uid}
    await api.call("PATCH", path, {"metadata": {"ownerReferences": [owner]}})
