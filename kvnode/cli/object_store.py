"""Snapshot archives in S3-compatible storage, addressed as ``s3://bucket/path``.

A path that ends with ``/`` is a folder of archives that are named by their time: a save adds one, and a read
takes the newest. The endpoint and the credentials come from the standard variables, such as
``AWS_ENDPOINT_URL``, ``AWS_REGION``, ``AWS_ACCESS_KEY_ID`` and ``AWS_CA_BUNDLE``. Needs the extra ``s3``.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import IO, Any, Final

from kvnode.cli.archive_folder import PREFIX, Archive, ArchiveFolder, timestamp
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
        endpoint = os.environ.get("AWS_ENDPOINT_URL_S3") or os.environ.get("AWS_ENDPOINT_URL", "")
        options: Any = {
            "allow_http": endpoint.startswith("http://"),
            "timeout": timedelta(seconds=timeout_s),
        }
        if ca_file := os.environ.get("AWS_CA_BUNDLE"):
            options["root_certificate"] = _read_ca(ca_file)
        retry_timeout = timedelta(seconds=min(timeout_s, _RETRY_S))
        with self._errors():
            self._store = obstore.store.S3Store(
                bucket,
                disable_bulk_delete=True,  # some providers do not implement DeleteObjects
                client_options=options,
                retry_config={"max_retries": 4, "retry_timeout": retry_timeout},
            )

    def url_of(self, archive: Archive) -> str:
        """Return the URL at which ``put`` stores an archive."""
        return self._url + self._path_of(archive)

    def _path_of(self, archive: Archive) -> str:
        return self._path + archive.name if self.is_folder else self._path

    def put(self, file: IO[bytes]) -> Archive:
        """Upload an archive atomically, and its anonymous copy if one is needed. This deletes nothing."""
        saved = Archive(timestamp(), self._source)
        self._upload(file, saved)
        if saved.source and self._needs_copy(copy := Archive(saved.time)):
            self._upload(file, copy)
        return saved

    def _upload(self, file: IO[bytes], archive: Archive) -> None:
        file.seek(0)
        with self._errors():
            self._api.put(self._store, self._path_of(archive), file)

    def _needs_copy(self, copy: Archive) -> bool:
        """Return whether version 0.2.0 might restore an older archive unless ``copy`` is uploaded."""
        try:
            anonymous = self._folder().anonymous
        except ObjectStoreFailed:  # the credentials may allow only uploads
            return True
        return bool(anonymous) and copy not in anonymous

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
        with self._errors():
            for piece in self._api.get(self._store, path).stream(_PIECE_BYTES):
                into.write(piece)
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
            with self._errors():
                for archive in folder.replaced_copies(saved) + expired:
                    self._api.delete(self._store, self._path_of(archive))
        except ObjectStoreFailed:
            if has_retention:
                raise
            return []
        return expired

    def _folder(self) -> ArchiveFolder:
        from obstore.exceptions import InvalidPathError

        folder = self._path.lstrip("/")
        with self._errors():
            # The library fails a whole listing on one key with an empty segment, "." or "..". A listing
            # with a delimiter hides such keys in subfolders. The others, such as "folder//x", sort before
            # the archives, so a listing that starts at the archives hides those.
            try:
                objects = self._api.list_with_delimiter(self._store, folder)["objects"]
            except InvalidPathError:
                objects = self._api.list(self._store, folder, offset=folder + PREFIX).collect()
        return ArchiveFolder(
            {str(item["path"]).removeprefix(folder): item["size"] for item in objects},
            max((item["last_modified"] for item in objects), default=None),
        )

    @contextmanager
    def _errors(self) -> Iterator[None]:
        """Translate the library's exceptions. They repeat the request, never the credentials."""
        from obstore.exceptions import BaseError

        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            raise ObjectStoreFailed(
                f"{self._url}{self._path}: {self._explain(str(error))}"
            ) from error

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
