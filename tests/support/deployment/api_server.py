"""A fake Kubernetes API server with the paths, tokens, TLS and errors that kvnode depends on.

It serves StatefulSets, their revisions, pods, claims, Leases, Secrets, Services and EndpointSlices, and
authorizes bearer tokens. Like the real server, it returns ``Status`` objects for errors,
applies merge patches with resource versions, and paginates lists. Tests can make it slow, failing or
unavailable.
"""

import asyncio
import base64
import json
import socket
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from kvnode.common.tls import authority

REASONS = {
    401: "Unauthorized",
    403: "Forbidden",
    404: "NotFound",
    409: "Conflict",
    415: "UnsupportedMediaType",
    422: "Invalid",
    429: "TooManyRequests",
    500: "InternalError",
    503: "ServiceUnavailable",
}
MERGE_PATCH = "application/merge-patch+json"
APPLY_PATCH = "application/apply-patch+yaml"
NAMESPACE = "default"
ACCOUNT = f"system:serviceaccount:{NAMESPACE}:kvnode"


def certificates(folder: Path, names: Sequence[str]) -> tuple[Path, Path, Path]:
    """Create a CA and a server certificate, and return the paths of the CA, certificate and key.

    The CA has no key usage extension, as with plain ``openssl`` and some Kubernetes providers. Python
    rejects such a CA by default, but kubectl accepts it.
    """
    folder.mkdir(parents=True, exist_ok=True)
    issuer = authority.make_ca("kubernetes")
    server = authority.make_certificate(issuer, "kube-apiserver", names)
    complete = x509.load_pem_x509_certificate(issuer.cert)
    reduced = x509.CertificateBuilder(
        complete.issuer, complete.subject, complete.public_key(), complete.serial_number,
        complete.not_valid_before_utc, complete.not_valid_after_utc,
        [each for each in complete.extensions if not isinstance(each.value, x509.KeyUsage)],
    ).sign(load_pem_private_key(issuer.key, None), SHA256())  # fmt: skip
    ca, crt, key = folder / "ca.crt", folder / "server.crt", folder / "server.key"
    ca.write_bytes(reduced.public_bytes(Encoding.PEM))
    crt.write_bytes(server.cert)
    key.write_bytes(server.key)
    return ca, crt, key


class ApiServer:
    """The fake server: ``async with ApiServer(folder) as api: api.statefulset("kvnode", 3)``.

    Attributes:
        objects: The objects of the only namespace, by ``(resource, name)``.
        rights: Each token's ``(verb, resource, name)`` permissions. An empty name matches all.
        fault: If not 0, the status with which every request fails.
        delay_s: Delay before each response.
        requests: ``(method, path)`` of every request received.
    """

    def __init__(self, folder: Path, *, names: Sequence[str] = ("127.0.0.1", "localhost")) -> None:
        self.folder = folder
        self.ca, self._crt, self._key = certificates(folder / "pki", names)
        self.objects: dict[tuple[str, str], dict[str, Any]] = {}
        self.rights: dict[str, set[tuple[str, str, str]]] = {}
        self.fault = 0
        self.delay_s = 0.0
        self.requests: list[tuple[str, str]] = []
        self.version = 100
        self.port = 0
        self._runner: web.AppRunner | None = None
        self._listening: socket.socket

    async def __aenter__(self) -> ApiServer:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def start(self, sock: socket.socket | None = None) -> None:
        """Listen on ``sock``, or on a free loopback port that is reused after a restart."""
        app = web.Application()
        base = "/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}"
        app.router.add_get(base, self._get)
        app.router.add_get("/api/v1/namespaces/{namespace}/pods/{name}", self._get)
        app.router.add_patch("/api/v1/namespaces/{namespace}/pods/{name}", self._patch)
        app.router.add_get("/api/v1/namespaces/{namespace}/services", self._list)
        slices = "/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"
        app.router.add_get(slices, self._list)
        app.router.add_get("/apis/apps/v1/namespaces/{namespace}/controllerrevisions", self._list)
        claim = "/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}"
        app.router.add_get(claim, self._get)
        lease = "/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases/{name}"
        app.router.add_get(lease, self._get)
        app.router.add_patch(lease, self._apply_lease)
        secrets = "/api/v1/namespaces/{namespace}/secrets"
        app.router.add_post(secrets, self._post_secret)
        app.router.add_get(secrets + "/{name}", self._get)
        app.router.add_patch(secrets + "/{name}", self._patch_secret)
        app.router.add_route("*", "/{rest:.*}", self._unknown)
        self._runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
        await self._runner.setup()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self._crt, self._key)
        self._listening = sock or socket.create_server(("127.0.0.1", self.port))
        self.port = self._listening.getsockname()[1]
        await web.SockSite(self._runner, self._listening, ssl_context=context).start()

    async def stop(self) -> None:
        """Stop serving. Idempotent."""
        runner, self._runner = self._runner, None
        if runner is not None:
            # asyncio leaks connections accepted in the event-loop iteration before a server closes
            # (python/cpython#109564). Stop accepting first, and let pending connections finish their
            # setup.
            asyncio.get_running_loop().remove_reader(self._listening)
            await asyncio.sleep(0)
            await runner.cleanup()

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    def account(self, name: str, *rights: tuple[str, str, str]) -> Path:
        """Create a service account and return its credentials directory, as mounted in a pod."""
        place = self.folder / name
        place.mkdir(parents=True, exist_ok=True)
        (place / "ca.crt").write_bytes(self.ca.read_bytes())
        (place / "namespace").write_text(NAMESPACE)
        (place / "token").write_text(f"token-of-{name}")
        self.rights[f"token-of-{name}"] = set(rights)
        return place

    def statefulset(self, name: str, replicas: int | None, **spec: Any) -> None:
        """Create or replace a StatefulSet."""
        self.version += 1
        self.objects["statefulsets", name] = {
            "apiVersion": "apps/v1",
            "kind": "StatefulSet",
            "metadata": {
                "name": name, "namespace": NAMESPACE, "resourceVersion": str(self.version),
                "managedFields": [{"manager": "helm", "operation": "Update"}],
            },
            "spec": {"serviceName": name, **({} if replicas is None else {"replicas": replicas}), **spec},
            "status": {"replicas": replicas, "observedGeneration": 1},
        }  # fmt: skip

    def pod(self, name: str) -> None:
        """Create a pod."""
        self.version += 1
        self.objects["pods", name] = {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": name, "namespace": NAMESPACE, "resourceVersion": str(self.version),
                "labels": {"app.kubernetes.io/name": "kvnode"},
            },
        }  # fmt: skip

    def labels(self, pod: str) -> dict[str, str]:
        return dict(self.objects["pods", pod]["metadata"]["labels"])

    # -- request handlers ---------------------------------------------------------------------------

    async def _get(self, request: web.Request) -> web.Response:
        denial, found = await self._admit(request, "get")
        return denial or web.json_response(found)

    async def _list(self, request: web.Request) -> web.Response:
        """Return one object per page if the request has any limit."""
        denial, _ = await self._admit(request, "list")
        if denial is not None:
            return denial
        resource = request.path.rpartition("/")[2]
        names = sorted(name for kind, name in self.objects if kind == resource)
        if "limit" not in request.query:
            return web.json_response({"items": [self.objects[resource, name] for name in names]})
        at = int(request.query.get("continue", "0"))
        following = str(at + 1) if at + 1 < len(names) else ""
        items = [self.objects[resource, name] for name in names[at : at + 1]]
        return web.json_response({"items": items, "metadata": {"continue": following}})

    async def _patch(self, request: web.Request) -> web.Response:
        denial, found = await self._admit(request, "patch")
        if denial is not None:
            return denial
        if request.content_type != MERGE_PATCH:
            return status(415, f"the body of the request was in an unknown format - {MERGE_PATCH}")
        try:
            patch = json.loads(await request.text())
        except ValueError as error:
            return status(400, f"error decoding patch: {error}")
        metadata = patch.get("metadata", {})
        version = metadata.get("resourceVersion")
        if version not in (None, found["metadata"]["resourceVersion"]):
            return status(
                409, "the object has been modified; please apply your changes to the latest"
            )
        for label, value in metadata.get("labels", {}).items():
            if value is None:
                found["metadata"]["labels"].pop(label, None)
            elif isinstance(value, str):
                found["metadata"]["labels"][label] = value
            else:
                return status(422, f"metadata.labels: Invalid value: {value}")
        self.version += 1
        found["metadata"]["resourceVersion"] = str(self.version)
        return web.json_response(found)

    async def _apply_lease(self, request: web.Request) -> web.Response:
        key = "leases", request.match_info["name"]
        denial, _ = await self._admit(request, "patch" if key in self.objects else "create")
        if denial is not None:
            return denial
        if request.content_type != APPLY_PATCH:
            return status(415, f"the body of the request was in an unknown format - {APPLY_PATCH}")
        self.objects[key] = json.loads(await request.text())
        return web.json_response(self.objects[key])

    async def _post_secret(self, request: web.Request) -> web.Response:
        denial, _ = await self._admit(request, "create")
        if denial is not None:
            return denial
        created = json.loads(await request.text())
        name = created["metadata"]["name"]
        if ("secrets", name) in self.objects:
            return status(409, f'secrets "{name}" already exists')
        kept = {"tls.crt", "tls.key"} if created["type"] == "kubernetes.io/tls" else set()
        if not kept <= created["data"].keys():
            return status(422, f'Secret "{name}" is invalid: data: Required value')
        created["metadata"]["resourceVersion"] = "1"
        self.objects["secrets", name] = created
        return web.json_response(created, status=201)

    async def _patch_secret(self, request: web.Request) -> web.Response:
        denial, found = await self._admit(request, "patch")
        if denial is not None:
            return denial
        if request.content_type != MERGE_PATCH:
            return status(415, f"the body of the request was in an unknown format - {MERGE_PATCH}")
        patch = json.loads(await request.text())
        metadata = found.setdefault("metadata", {})
        version = metadata.get("resourceVersion", "0")
        if patch.get("metadata", {}).get("resourceVersion", version) != version:
            return status(
                409, "the object has been modified; please apply your changes to the latest"
            )
        found["data"] |= patch["data"]
        metadata["resourceVersion"] = str(int(version) + 1)
        return web.json_response(found)

    def secret(self, name: str) -> dict[str, bytes]:
        """Return the decoded data of a Secret."""
        data = self.objects["secrets", name]["data"]
        return {key: base64.b64decode(text) for key, text in data.items()}

    async def _unknown(self, request: web.Request) -> web.Response:
        self.requests.append((request.method, request.path))
        return web.Response(status=404, text="404 page not found\n")

    async def _admit(
        self, request: web.Request, verb: str
    ) -> tuple[web.Response | None, dict[str, Any]]:
        """Authenticate, authorize and look up the object, in the same order as the real server."""
        self.requests.append((request.method, request.path))
        if self.delay_s:
            await asyncio.sleep(self.delay_s)
        if self.fault:
            return status(self.fault, "injected failure"), {}
        scheme, _, token = request.headers.get("Authorization", "").partition(" ")
        rights = self.rights.get(token) if scheme == "Bearer" else None
        if rights is None:
            return status(401, "Unauthorized"), {}
        name, namespace = request.match_info.get("name", ""), request.match_info["namespace"]
        resource = request.path.split("/")[-2 if name else -1]
        group = "apps" if resource == "statefulsets" else ""
        allowed = namespace == NAMESPACE and rights & {(verb, resource, name), (verb, resource, "")}
        if not allowed:
            text = (
                f'{resource}.{group} "{name}" is forbidden: User "{ACCOUNT}" cannot {verb} resource '
                f'"{resource}" in API group "{group}" in the namespace "{namespace}"'
            )
            return status(403, text), {}
        if verb in ("create", "list"):
            return None, {}
        found = self.objects.get((resource, name))
        if found is None:
            return status(404, f'{resource}.{group} "{name}" not found'), {}
        return None, found


def status(code: int, message: str) -> web.Response:
    """Return an error response with a ``Status`` object."""
    body = {
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "message": message,
        "reason": REASONS.get(code, "BadRequest"), "code": code,
    }  # fmt: skip
    headers = {"Retry-After": "1"} if code in (429, 503) else None
    return web.json_response(body, status=code, headers=headers)
