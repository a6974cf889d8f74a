"""The client of the Kubernetes API server. Its errors include advice for the operator."""

import asyncio
import json
import os
from collections.abc import Mapping
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any

import aiohttp
from yarl import URL

from kvnode.common.scheduling.tasks import cancel_all, spawn
from kvnode.errors import ApiServerFailed
from kvnode.server.config import Config
from kvnode.server.replication.kubernetes import credentials
from kvnode.server.replication.ports import Done, Scale

RESPONSE_BYTES_MAX = 4 << 20
"""The response size limit. A Kubernetes object is at most about 1.5 MiB."""
TIMEOUT_S = 5.0
"""The total timeout of one request."""
PAGE = 100
"""The page size of lists. A page of EndpointSlices with 100 pods each fits into ``RESPONSE_BYTES_MAX``."""
TEXT_MAX = 300
"""The number of characters of the API server's message that an error quotes."""
_MERGE_PATCH = "application/merge-patch+json"
_APPLY_PATCH = "application/apply-patch+yaml"


class ApiServer:
    """Sends requests according to the ``kubernetes_*`` settings. Each takes at most ``timeout_s``."""

    def __init__(self, config: Config, *, timeout_s: float = TIMEOUT_S) -> None:
        """Create the client. Credentials are read and connections are opened for each request."""
        self._config = config
        self._account = config.kubernetes_credentials
        self._timeout_s = timeout_s
        self._calls: set[asyncio.Task[None]] = set()

    def request_scale(self, done: Done[Scale]) -> None:
        """Read the scale in a task, and pass the result to ``done``."""
        task = spawn(self._report_scale(done), name="kubernetes")
        self._calls.add(task)
        task.add_done_callback(self._calls.discard)

    async def close(self) -> None:
        """Cancel calls in progress. Idempotent."""
        await cancel_all(self._calls)

    def namespace(self) -> str:
        """Return the configured namespace, or else that of the service account.

        Raises:
            ApiServerFailed: No namespace is configured, and the service account's cannot be read.
        """
        return self._config.kubernetes_namespace or credentials.read(self._account, "namespace")

    async def scale(self) -> Scale:
        """Read the StatefulSet.

        Raises:
            ApiServerFailed: It could not be read, or has no valid number of replicas.
        """
        found = await self.call("GET", self._statefulset())
        return _parse_scale(found, self._config.kubernetes_statefulset)

    async def find_statefulset(self) -> Any:
        """Read the StatefulSet, or return None if it does not exist."""
        return await self.call("GET", self._statefulset(), may_be=HTTPStatus.NOT_FOUND)

    async def find_first_pod(self) -> Any:
        """Read the pod with the ordinal 0, or return None if it does not exist."""
        path = f"/api/v1/namespaces/{self.namespace()}/pods/{self._config.kubernetes_statefulset}-0"
        return await self.call("GET", path, may_be=HTTPStatus.NOT_FOUND)

    async def find_scale(self) -> Scale | None:
        """Read the StatefulSet's scale, or return None if it does not exist."""
        found = await self.find_statefulset()
        return None if found is None else _parse_scale(found, self._config.kubernetes_statefulset)

    async def renew_lease(self) -> None:
        """Create or update the Lease that is named after the StatefulSet, with this node as its holder.

        Raises:
            ApiServerFailed: The request failed, or its outcome is unknown.
        """
        name, now = self._config.kubernetes_statefulset, datetime.now(UTC)
        lease = {
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {"name": name},
            "spec": {
                "holderIdentity": self._config.node_name,
                "renewTime": now.strftime("%Y-%m-%dT%H:%M:%S.%fZ"),
            },
        }
        # Unlike a POST, server-side apply lets a Role limit the creation to one name.
        query = {"fieldManager": "kvnode", "force": "true"}
        await self.call("PATCH", self._lease(name), lease, query=query, patch_type=_APPLY_PATCH)

    async def lease_renewal(self, name: str) -> str:
        """Return the ``renewTime`` of a Lease, or an empty string if the Lease does not exist.

        Raises:
            ApiServerFailed: The Lease could not be read.
        """
        lease = await self.call("GET", self._lease(name), may_be=HTTPStatus.NOT_FOUND) or {}
        return str(lease.get("spec", {}).get("renewTime", ""))

    async def label_pod(self, labels: Mapping[str, str]) -> None:
        """Set labels on this node's pod, and keep its other labels.

        Raises:
            ApiServerFailed: The request failed, or its outcome is unknown.
        """
        path = f"/api/v1/namespaces/{self.namespace()}/pods/{self._config.node_name}"
        await self.call("PATCH", path, {"metadata": {"labels": dict(labels)}})

    async def items(self, path: str) -> list[Any]:
        """Read all objects of a kind, such as ``/api/v1/namespaces/default/services``.

        Raises:
            ApiServerFailed: They could not be read.
        """
        found: list[Any] = []
        query = {"limit": str(PAGE)}
        while True:
            page = await self.call("GET", path, query=query)
            items = page.get("items")
            if not isinstance(items, list):
                raise ApiServerFailed(f"GET {path}: the API server's response is not a list")
            found += items
            following = (page.get("metadata") or {}).get("continue")
            if not following:
                return found
            query["continue"] = following

    def _statefulset(self, name: str = "") -> str:
        name = name or self._config.kubernetes_statefulset
        return f"/apis/apps/v1/namespaces/{self.namespace()}/statefulsets/{name}"

    def _lease(self, name: str) -> str:
        return f"/apis/coordination.k8s.io/v1/namespaces/{self.namespace()}/leases/{name}"

    async def _report_scale(self, done: Done[Scale]) -> None:
        try:
            found = await self.scale()
        except asyncio.CancelledError:
            done(None, ApiServerFailed("this node is stopping"))
            raise
        except ApiServerFailed as error:
            done(None, error)
        else:
            done(found, None)

    async def call(
        self,
        method: str,
        path: str,
        document: Any = None,
        *,
        query: Mapping[str, str] | None = None,
        may_be: int = HTTPStatus.OK,
        patch_type: str = _MERGE_PATCH,
    ) -> Any:
        """Send a request and return the decoded response.

        Args:
            method: The HTTP method.
            path: A path that starts with ``/api`` or ``/apis``.
            document: The JSON body.
            query: The query parameters.
            may_be: An expected error status, for which the result is None.
            patch_type: The media type of the body of a PATCH.

        Raises:
            ApiServerFailed: The request was rejected, or its outcome is unknown.
        """
        server = URL(self._config.kubernetes_api or credentials.default_api(os.environ))
        url = server.with_path(path).with_query(query)
        headers = {"Accept": "application/json", "User-Agent": "kvnode"}
        body = None
        if document is not None:
            headers["Content-Type"] = patch_type if method == "PATCH" else "application/json"
            body = json.dumps(document).encode()
        secure = url.scheme == "https"
        if secure:
            headers["Authorization"] = f"Bearer {credentials.read(self._account, 'token')}"
        connector = aiohttp.TCPConnector(ssl=credentials.tls(self._account) if secure else False)
        timeout = aiohttp.ClientTimeout(total=self._timeout_s)
        try:
            async with (
                aiohttp.ClientSession(connector=connector, timeout=timeout) as session,
                session.request(
                    method, url, data=body, headers=headers, allow_redirects=False
                ) as response,
            ):
                content = await _read(response)
                if response.status == may_be != HTTPStatus.OK:
                    return None
                return _parse_response(response.status, content, f"{method} {path}", self._config)
        except aiohttp.ClientConnectorCertificateError as error:
            raise ApiServerFailed(
                f"{url.origin()} is not the API server that {self._account}/ca.crt vouches for: "
                f"{_shorten(str(error.certificate_error))}: check kubernetes_api"
            ) from error
        except TimeoutError as error:
            raise ApiServerFailed(
                f"the API server at {url.origin()} did not respond within {self._timeout_s:g} s: "
                "check that a NetworkPolicy lets this pod reach it"
            ) from error
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise ApiServerFailed(
                f"the API server at {url.origin()} cannot be reached: {_shorten(str(error))}: check "
                "kubernetes_api, and that a NetworkPolicy lets this pod reach it"
            ) from error


async def _read(response: aiohttp.ClientResponse) -> bytes:
    content = bytearray()
    async for chunk in response.content.iter_chunked(64 << 10):
        content += chunk
        if len(content) > RESPONSE_BYTES_MAX:
            raise ApiServerFailed(f"{response.url} returned more than {RESPONSE_BYTES_MAX} bytes")
    return bytes(content)


def _parse_response(status: int, content: bytes, what: str, config: Config) -> Any:
    """Decode a successful response, or raise an error with advice."""
    try:
        found = json.loads(content)
    except ValueError, RecursionError:
        found = None
    if status in (HTTPStatus.OK, HTTPStatus.CREATED) and isinstance(found, dict):
        return found
    message = found.get("message") if isinstance(found, dict) else None
    text = _shorten(message if isinstance(message, str) and message else f"status {status}")
    raise ApiServerFailed(f"{what}: {text}: {_advice(status, what, config)}")


def _advice(status: int, what: str, config: Config) -> str:
    pods = what.startswith("PATCH") and "/pods/" in what
    match status:
        case HTTPStatus.UNAUTHORIZED:
            return (
                f"the token in {config.kubernetes_credentials} is not accepted: mount a current one"
            )
        case HTTPStatus.FORBIDDEN if "/secrets" in what:
            return "give the service account a Role with `create` on secrets, and `get` and `patch` on these"
        case HTTPStatus.FORBIDDEN if "/rolebindings/" in what:
            return "give the service account a Role with `patch` on this RoleBinding"
        case HTTPStatus.FORBIDDEN if "/persistentvolumeclaims/" in what:
            return "give the service account a Role with `get` on persistentvolumeclaims"
        case HTTPStatus.FORBIDDEN if pods:
            return "give the pod's service account a Role with `patch` on pods, or switch the label off"
        case HTTPStatus.FORBIDDEN if what.endswith(("/services", "/endpointslices")):
            return (
                "give the pod's service account a Role with `list` on services and endpointslices"
            )
        case HTTPStatus.FORBIDDEN:
            return (
                "give the pod's service account a Role with `get` on statefulsets, resourceNames "
                f"[{config.kubernetes_statefulset}]; without it no member is removed on scale-down"
            )
        case HTTPStatus.NOT_FOUND if pods:
            return "the node's name must be its pod's"
        case HTTPStatus.NOT_FOUND:
            return "check kubernetes_statefulset and kubernetes_namespace"
        case _:
            return "the request will be retried"


def _parse_scale(found: Any, name: str) -> Scale:
    """Read the number of replicas and the first ordinal; anything unexpected is an error."""
    metadata, spec = found.get("metadata"), found.get("spec")
    if found.get("kind") != "StatefulSet" or not isinstance(metadata, dict):
        raise ApiServerFailed(
            "the API server's response is not a StatefulSet: check kubernetes_api"
        )
    if metadata.get("name") != name or not isinstance(spec, dict):
        raise ApiServerFailed(f"the API server's response is not the StatefulSet {name}")
    if metadata.get("deletionTimestamp"):
        raise ApiServerFailed(f"the StatefulSet {name} is being deleted: its members stay members")
    ordinals = spec.get("ordinals")
    first = ordinals.get("start", 0) if isinstance(ordinals, dict) else 0
    if not all(type(each) is int and 0 <= each <= 2**31 for each in (spec.get("replicas"), first)):
        raise ApiServerFailed(f"the StatefulSet {name} has no valid replica count")
    return Scale(name, spec["replicas"], first)


def _shorten(text: str) -> str:
    return text if len(text) <= TEXT_MAX else text[:TEXT_MAX] + "…"
