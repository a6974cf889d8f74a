"""Reads how a release has run so far, for a Job that is about to add a protection to it.

Helm and Argo CD run the Job before they change the StatefulSet, so its template describes the running pods.
``kubectl apply`` changes the StatefulSet first, and only its revisions describe them.
"""

from datetime import datetime, timedelta
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from kvnode.server.replication.kubernetes.api import ApiServer

_ONE_APPLY: Final = timedelta(seconds=10)
"""``kubectl apply`` creates a shared claim just before its StatefulSet."""


class PodSpec(NamedTuple):
    """The protections in one pod template."""

    acl_policy: str
    """The default policy in the node's flags, or ``off``."""
    secrets: frozenset[str]
    """The names of the mounted Secrets."""


class Past(NamedTuple):
    """What the API server knows about a release. The defaults describe a new one."""

    current: tuple[PodSpec, ...] = ()
    """The StatefulSet's template and that of its last complete rollout, or else a pod that it left behind."""
    earlier: tuple[PodSpec, ...] = ()
    """The templates of all revisions, if there are several."""
    has_ready_pods: bool = False
    has_retained_claim: bool = False
    """Whether the data volume is older than the StatefulSet, as after an uninstall."""

    @property
    def is_new(self) -> bool:
        """Whether nothing suggests that a pod has ever run."""
        return not (self.earlier or self.has_ready_pods or self.has_retained_claim)

    def runs_without(self, secret: str) -> bool:
        """Whether the present pods lack a Secret."""
        return any(secret not in spec.secrets for spec in self.current)

    def has_run_without(self, secret: str) -> bool:
        """Whether pods may have run without a Secret that does not exist yet."""
        if self.has_ready_pods and len(self.current) < 2:  # their revision is unknown
            return True
        return any(secret not in spec.secrets for spec in (*self.current, *self.earlier))


async def read_past(api: ApiServer, claim: str = "") -> Past:
    """Read the StatefulSet, its revisions, and the claim of its first pod if ``claim`` names it.

    Raises:
        ApiServerFailed: A request failed.
    """
    statefulset = await api.find_statefulset()
    is_retained = bool(claim) and await _is_retained(api, claim, statefulset)
    if statefulset is None:
        orphans = await _read_orphans(api) if is_retained else ()
        return Past(orphans, has_retained_claim=is_retained)
    status = statefulset.get("status", {})
    revisions = await _read_revisions(api, statefulset)
    current = [_parse_template(statefulset)]
    if status.get("currentRevision") in revisions:
        current.append(revisions[status["currentRevision"]])
    earlier = tuple(revisions.values()) if len(revisions) > 1 else ()
    return Past(tuple(current), earlier, status.get("readyReplicas", 0) > 0, is_retained)


async def _is_retained(api: ApiServer, name: str, statefulset: Any) -> bool:
    path = f"/api/v1/namespaces/{api.namespace()}/persistentvolumeclaims/{name}"
    claim = await api.call("GET", path, may_be=HTTPStatus.NOT_FOUND)
    if claim is None or not claim.get("spec", {}).get("volumeName"):
        return False
    return statefulset is None or _created(claim) + _ONE_APPLY < _created(statefulset)


async def _read_orphans(api: ApiServer) -> tuple[PodSpec, ...]:
    """Return the first pod if it keeps running without its StatefulSet, as while volumes are grown."""
    pod = await api.find_first_pod()
    if pod is None or "deletionTimestamp" in pod["metadata"]:
        return ()
    return (_parse_pod(pod["spec"]),)


async def _read_revisions(api: ApiServer, statefulset: Any) -> dict[str, PodSpec]:
    """Return the revisions by name. The Role in the manifests of 0.9.0 may list none."""
    path = f"/apis/apps/v1/namespaces/{api.namespace()}/controllerrevisions"
    labels = statefulset["spec"].get("selector", {}).get("matchLabels", {})
    query = {"labelSelector": ",".join(f"{key}={value}" for key, value in labels.items())}
    page = await api.call("GET", path, query=query, may_be=HTTPStatus.FORBIDDEN) or {}
    return {
        revision["metadata"]["name"]: _parse_template(revision["data"])
        for revision in page.get("items", ())
    }


def _created(resource: Any) -> datetime:
    return datetime.fromisoformat(resource["metadata"]["creationTimestamp"])


def _parse_template(owner: Any) -> PodSpec:
    return _parse_pod(owner["spec"].get("template", {}).get("spec", {}))


def _parse_pod(pod: Any) -> PodSpec:
    arguments = [
        argument
        for container in pod.get("containers", ())
        if container["name"] == "kvnode"
        for argument in container.get("args", ())
    ]
    flags = dict(argument.partition("=")[::2] for argument in arguments)
    has_acls = flags.get("--acl-enabled") in ("", "true")
    secrets = [each["secret"]["secretName"] for each in pod.get("volumes", ()) if "secret" in each]
    policy = flags.get("--acl-default-policy", "allow") if has_acls else "off"
    return PodSpec(policy, frozenset(secrets))
