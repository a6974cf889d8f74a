"""Snapshot archives in S3-compatible storage, addressed as ``s3://bucket/path``.

A path that ends with ``/`` is a folder of archives that are named by their time: a save adds one, and a read
takes the newest. The endpoint and the credentials come from the standard variables, such as
``AWS_ENDPOINT_URL``, ``AWS_REGION``, ``AWS_ACCESS_KEY_ID`` and ``AWS_CA_BUNDLE``. Needs the extra ``s3``.
"""

import os
import re
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import IO, Any, Final
from urllib.parse import urlsplit

from kvnode.cli.archives.archive_folder import PREFIX, Archive, ArchiveFolder, timestamp
from kvnode.cli.streams import print_message
from kvnode.common.net.backoff import Backoff
from kvnode.common.text.decoding import BYTE_ORDER_MARK
from kvnode.errors import BadRequest, KvnodeError

SCHEME: Final = "s3://"
_CREDENTIALS: Final = (
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
)
_PIECE_BYTES: Final = 4 << 20
_MESSAGE: Final = re.compile("<Message>([^<]+)</Message>")
"""The explanation in an S3 error response."""
_CERTIFICATE: Final = re.compile(r"InvalidCertificate\(\s*(\w+)")
"""The reason why the library's TLS stack rejected a certificate."""
_RETRY_S: Final = 60.0
"""A failed request is retried only this long after its first attempt."""
_TRANSIENT: Final = re.compile(
    r"status code: (?:408|429|50[0234])\b|IncompleteMessage|ConnectionReset"
)
"""The storage is overloaded or restarting. Other errors usually mean a wrong setting, so they fail early."""
_ENDPOINTS: Final = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_IN_HEADERS: Final = ("AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION")
_NOT_IN_URL: Final = re.compile(r"[\x00-\x20\x7f<>`]")


class ObjectStoreFailed(KvnodeError):
    """The storage rejected a request, or cannot be reached."""


class Archives:
    """The archive, or the folder of archives, at an ``s3://`` address."""

    def __init__(self, url: str, timeout_s: float, source: str) -> None:
        """Check the address and the environment without connecting.

        Args:
            url: The ``s3://`` address.
            timeout_s: The time limit of each request, including the transfer of its body.
            source: The name of the cluster whose archives in a folder are meant, or empty.

        Raises:
            BadRequest: The address, the credentials, the CA file or the library are missing.
        """
        bucket, _, self._path = url.removeprefix(SCHEME).partition("/")
        if not bucket or not self._path.strip("/"):
            raise BadRequest(f"{url}: expected s3://bucket/file or s3://bucket/folder/")
        if _NOT_IN_URL.search(bucket):
            raise BadRequest(f"{url}: {bucket!r} is not a valid bucket name")
        _clean_environment()
        if not any(os.environ.get(name) for name in _CREDENTIALS):
            # The library would query the host's metadata service, which takes long to fail if there is
            # none.
            raise BadRequest(f"{url}: no credentials: set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY")
        try:
            import obstore
        except ImportError as error:
            raise BadRequest(
                f"{url}: the library for S3 is missing: pip install obstore"
            ) from error
        self._api: Any = obstore
        self.is_folder = self._path.endswith("/")
        self._url = f"{SCHEME}{bucket}/"
        self._timeout_s = timeout_s
        self._source = source
        options: Any = {
            "allow_http": _endpoint().lower().startswith("http://"),
            "timeout": timedelta(seconds=timeout_s),
        }
        if ca_file := os.environ.get("AWS_CA_BUNDLE"):
            options["root_certificate"] = _read_ca(ca_file)
        self._retry_s = min(timeout_s, _RETRY_S)
        self._store = self._call(
            lambda: obstore.store.S3Store(
                bucket,
                disable_bulk_delete=True,  # some providers do not implement DeleteObjects
                client_options=options,
                retry_config={"max_retries": 4, "retry_timeout": timedelta(seconds=self._retry_s)},
            )
        )

    def url_of(self, archive: Archive) -> str:
        """Return the URL at which ``put`` stores an archive."""
        return self._url + self._path_of(archive)

    def _path_of(self, archive: Archive) -> str:
        return self._path + archive.name if self.is_folder else self._path

    def put(self, file: IO[bytes]) -> Archive:
        """Upload an archive atomically. This deletes nothing."""
        saved = Archive(timestamp(), self._source)

        def upload() -> None:
            file.seek(0)
            self._api.put(self._store, self._path_of(saved), file)

        self._call(upload)
        return saved

    def get(self, into: IO[bytes]) -> str:
        """Download an archive into a file, and return its URL.

        Raises:
            BadRequest: The folder has no archive, or it is unclear which one is meant.
        """
        path = self._path
        if self.is_folder:
            try:
                path += self._folder().newest(self._source).name
            except ValueError as error:
                raise BadRequest(f"{self._url}{path}: {error}") from error

        def download() -> None:
            into.seek(0)
            into.truncate()
            for piece in self._api.get(self._store, path).stream(_PIECE_BYTES):
                into.write(piece)

        self._call(download)
        return self._url + path

    def prune(self, saved: Archive, *, keep: int, days: int) -> list[Archive]:
        """Delete the copies that ``saved`` replaces and the expired archives, and return the latter.

        Raises:
            ObjectStoreFailed: Only if ``keep`` or ``days`` is set. Without them, the credentials may allow
                only uploads.
        """
        has_retention = bool(keep or days)
        if not has_retention and not saved.source:
            return []
        assert self.is_folder, "checked by the caller"
        try:
            folder = self._folder()
            expired = folder.expired(saved, keep=keep, days=days)
            # Copies go first, because one that outlived its original would look like another cluster's.
            for archive in folder.replaced_copies(saved) + expired:
                self._call(partial(self._api.delete, self._store, self._path_of(archive)))
        except ObjectStoreFailed:
            if has_retention:
                raise
            return []
        return expired

    def _folder(self) -> ArchiveFolder:
        from obstore.exceptions import InvalidPathError

        folder = self._path.lstrip("/")

        def list_objects() -> Any:
            # The library fails a whole listing on one key with an empty segment, "." or "..". A listing
            # with a delimiter hides such keys in subfolders. The others, such as "folder//x", sort before
            # the archives, so a listing that starts at the archives hides those.
            try:
                return self._api.list_with_delimiter(self._store, folder)["objects"]
            except InvalidPathError:
                return self._api.list(self._store, folder, offset=folder + PREFIX).collect()

        objects = self._call(list_objects)
        return ArchiveFolder(
            {str(item["path"]).removeprefix(folder): item["size"] for item in objects},
            max((item["last_modified"] for item in objects), default=None),
        )

    def _call[T](self, work: Callable[[], T]) -> T:
        """Call the library, retry transient failures, and translate its exceptions, which hold no secret."""
        from obstore.exceptions import BaseError

        deadline, backoff = time.monotonic() + self._retry_s, Backoff(1, 8)
        while True:
            try:
                return work()
            except (BaseError, OSError, ValueError) as error:
                message = f"{self._url}{self._path}: {self._explain(str(error))}"
                pause_s = backoff.next()
                if not _TRANSIENT.search(str(error)) or time.monotonic() + pause_s > deadline:
                    raise ObjectStoreFailed(message) from error
            print_message(f"warning: {message}; retrying in {pause_s:.1f} s")
            time.sleep(pause_s)

    def _explain(self, details: str) -> str:
        """Return the cause of an error; the library names it only in the lines after its summary."""
        if response := _MESSAGE.search(details):
            return response[1]
        if rejected := _CERTIFICATE.search(details):
            advice = (
                "if a private CA signed it, set AWS_CA_BUNDLE to the CA's PEM file"
                if rejected[1] in ("UnknownIssuer", "BadSignature")
                else "check its validity period, and that it is issued for the host in AWS_ENDPOINT_URL"
            )
            return f"the server's TLS certificate was rejected ({rejected[1]}); {advice}"
        if "TimedOut" in details and "Connect" not in details:
            return f"the request did not finish within {self._timeout_s:g} s; raise --timeout"
        return details.partition("\n")[0].strip()


def _clean_environment() -> None:
    """Remove line ends and empty values from the ``AWS_*`` variables, which the library reads itself.

    Raises:
        BadRequest: A value cannot be sent in a header. The library would panic.
    """
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        value = os.environ.pop(name).strip(f"\r\n{BYTE_ORDER_MARK}")
        value = value if name == "AWS_SECRET_ACCESS_KEY" else value.strip()
        if value:
            os.environ[name] = value
        if name in _IN_HEADERS and not value.isprintable():
            raise BadRequest(f"{name} contains a line break or another unprintable character")


def _endpoint() -> str:
    """Return the endpoint's URL, or "" for Amazon's.

    Raises:
        BadRequest: The endpoint, or the region that names it, does not make a URL. The library would panic.
    """
    name = next((name for name in _ENDPOINTS if name in os.environ), "")
    if not name:
        for variable in ("AWS_REGION", "AWS_DEFAULT_REGION"):
            if not re.fullmatch(r"[\w-]*", region := os.environ.get(variable, ""), re.ASCII):
                raise BadRequest(f"{variable}: expected a name such as us-east-1, got {region!r}")
        return ""
    endpoint = os.environ[name]
    with suppress(ValueError):
        parts = urlsplit(endpoint)
        is_url = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
        if is_url and endpoint.isascii() and not _NOT_IN_URL.search(endpoint):
            return endpoint
    raise BadRequest(
        f"{name}: expected https://HOST[:PORT] or http://HOST[:PORT], got {endpoint!r}"
    )


def _read_ca(file: str) -> bytes:
    """Return the certificates in the file that ``AWS_CA_BUNDLE`` names.

    Raises:
        BadRequest: The file cannot be read, or contains no certificate.
    """
    try:
        content = Path(file).expanduser().read_bytes()
    except OSError as error:
        raise BadRequest(f"AWS_CA_BUNDLE: cannot read {file}: {error.strerror}") from error
    if b"-----BEGIN CERTIFICATE-----" not in content:
        raise BadRequest(f"AWS_CA_BUNDLE: {file} contains no PEM certificate")
    return content
