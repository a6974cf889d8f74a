"""The gzip and tar layers are written as Consul requires, and corrupt or malicious input is rejected."""

import gzip
import io
import tarfile
from collections.abc import Callable
from random import Random

import pytest
from isal import igzip

from kvnode.errors import BadArchive, DiskNearlyFull, InvariantBroken
from kvnode.server.api.backup.archive import ArchiveMeta, open_container, write_container
from tests.support.archives import archive, meta, state, sums, take_apart, tar

LIMIT = 1 << 20


def read(data: bytes, limit: int = LIMIT) -> bytes:
    found = open_container(io.BytesIO(data), io.BytesIO(), limit, lambda _size: None)
    content = found.state.read()
    assert found.size == len(content)
    return content


def rejection(data: bytes) -> str:
    with pytest.raises(BadArchive) as rejected:
        read(data)
    return str(rejected.value)


@pytest.mark.parametrize("size", [0, 1, 511, 512, 513, 300_000])
def test_written_archive_has_consuls_layout(size: int) -> None:
    content = b"\x80" + bytes(size)
    servers = (("id-0", "10.0.0.1:8300", True), ("id-1", "10.0.0.2:8300", False))
    written = ArchiveMeta("3-18-99", 18, 3, servers, len(content))
    out = b"".join(write_container(written, [content]))
    if not size:
        described = take_apart(out)[0]
        assert list(described) == [
            "Version", "ID", "Index", "Term", "Peers", "Configuration", "ConfigurationIndex", "Size",
        ]  # fmt: skip
        assert described["Configuration"]["Servers"][1] == {
            "Suffrage": 1, "ID": "id-1", "Address": "10.0.0.2:8300",
        }  # fmt: skip
    found = open_container(io.BytesIO(out), io.BytesIO(), LIMIT, lambda _size: None)
    assert found.meta == written
    assert found.state.read() == content


def test_same_state_gives_identical_archives() -> None:
    """The archive contains no timestamp."""
    written = ArchiveMeta("3-18-99", 18, 3, (), 3)
    one, other = (b"".join(write_container(written, [b"abc"])) for _ in range(2))
    assert one == other


@pytest.mark.parametrize("content", [b"ab", b"abcd"])
def test_state_of_another_size_than_announced_fails_the_save(content: bytes) -> None:
    with pytest.raises(InvariantBroken, match="header states 3"):
        b"".join(write_container(ArchiveMeta("3-18-99", 18, 3, (), 3), [content]))


def test_state_is_unpacked_to_disk_only_when_it_is_read_out_of_order() -> None:
    content = Random(0).randbytes(600_000)
    packed = b"".join(write_container(ArchiveMeta("3-18-99", 18, 3, (), len(content)), [content]))
    scratch = io.BytesIO()
    announced: list[int] = []
    found = open_container(io.BytesIO(packed), scratch, LIMIT, announced.append).state
    for _ in range(2):
        found.seek(0)
        assert found.read(7) + found.read() + found.read(1) == content
    assert (scratch.getvalue(), sum(announced)) == (b"", 0)
    for position in (500_000, 3, 0, 599_999):
        found.seek(position)
        assert found.read(10) == content[position : position + 10]
    assert len(scratch.getvalue()) == sum(announced) == len(content)


def test_tar_with_extra_padding_is_accepted() -> None:
    """Consul rejects such archives."""
    assert read(archive(padding=10_240)) == state()


def test_archive_that_only_zlib_accepts_is_read() -> None:
    """Python's gzip module ignores the optional checksum of the header, as version 0.4.0 did."""
    data = archive()
    data = data[:3] + b"\x02" + data[4:10] + b"\0\0" + data[10:]
    with pytest.raises(gzip.BadGzipFile):
        igzip.decompress(data)
    assert read(data) == state()


def test_archive_with_an_intact_gzip_layer_is_rejected_after_one_pass() -> None:
    blocks: list[int] = []
    data = compressed_tar(*GOOD.items())
    with pytest.raises(BadArchive, match="file missing"):
        open_container(io.BytesIO(data), io.BytesIO(), LIMIT, blocks.append)
    assert len(blocks) == 1


CONTENT = state()
GOOD = {"meta.json": meta(len(CONTENT)), "state.bin": CONTENT}


def compressed_tar(*members: tuple[str, bytes], padding: int = 1024) -> bytes:
    return gzip.compress(tar(list(members), padding))


def link() -> bytes:
    info = tarfile.TarInfo("state.bin")
    info.type, info.linkname = tarfile.SYMTYPE, "/etc/passwd"
    return gzip.compress(info.tobuf() + bytes(1024))


BAD: dict[str, tuple[bytes, str]] = {
    "nothing": (b"", "failed to decompress snapshot: EOF"),
    "no gzip": (b"hello, world", "failed to decompress snapshot: gzip: invalid header"),
    "half a header": (archive()[:5], "failed to decompress snapshot: unexpected EOF"),
    "half": (archive()[:-400], "failed to read or write snapshot data: unexpected EOF"),
    "no tar": (gzip.compress(b"x" * 5000), "archive/tar"),
    "an empty tar": (gzip.compress(bytes(1024)), 'file missing for "meta.json"'),
    "a cut tar": (gzip.compress(tar([*GOOD.items()])[:-1400]), "unexpected EOF"),
    "no end": (gzip.compress(tar([*GOOD.items()], 0)), "EOF"),
    "another file": (
        compressed_tar(*GOOD.items(), ("../../etc/passwd", b"x")),
        'unexpected file "../../etc/passwd" in snapshot',
    ),
    "a path": (compressed_tar(("/state.bin", CONTENT)), 'unexpected file "/state.bin" in snapshot'),
    "a link": (link(), 'unexpected file "state.bin" in snapshot'),
    "twice": (compressed_tar(*GOOD.items(), ("state.bin", b"x")), '"state.bin" occurs twice'),
    "no sums": (compressed_tar(*GOOD.items()), 'file missing for "SHA256SUMS"'),
    "no state": (
        compressed_tar(("meta.json", GOOD["meta.json"]), ("SHA256SUMS", sums(GOOD))),
        'file missing for "state.bin"',
    ),
    "a wrong sum": (
        compressed_tar(("meta.json", GOOD["meta.json"]), ("state.bin", CONTENT + b"x"),
             ("SHA256SUMS", sums(GOOD))),
        'failed checking integrity of snapshot: hash check failed for "state.bin"',
    ),
    "a wrong sum of meta": (
        compressed_tar(("meta.json", meta(3)), ("state.bin", CONTENT), ("SHA256SUMS", sums(GOOD))),
        'hash check failed for "meta.json"',
    ),
    "a missing sum": (
        compressed_tar(*GOOD.items(), ("SHA256SUMS", sums({"meta.json": GOOD["meta.json"]}))),
        'file missing for "state.bin"',
    ),
    "a sum of another file": (
        compressed_tar(*GOOD.items(), ("SHA256SUMS", sums({**GOOD, "x": b""}))),
        'list missing hash for "x"',
    ),
    "sums that are none": (compressed_tar(*GOOD.items(), ("SHA256SUMS", b"\xff\n")), "not readable"),
    "something behind": (
        compressed_tar(*GOOD.items(), ("SHA256SUMS", sums(GOOD)))[:-8] + b"\1" * 8,
        "gzip: invalid checksum",
    ),
    "a second tar behind": (
        gzip.compress(tar([*GOOD.items(), ("SHA256SUMS", sums(GOOD))]) + b"x" * 512),
        "unexpected data after the end",
    ),
    "endless zeros behind": (
        gzip.compress(tar([*GOOD.items(), ("SHA256SUMS", sums(GOOD))]) + bytes(3 << 20)),
        "unexpected data after the end",
    ),
}  # fmt: skip


@pytest.mark.parametrize(("data", "reason"), BAD.values(), ids=BAD)
def test_invalid_archive_is_rejected_with_a_reason(data: bytes, reason: str) -> None:
    assert reason in rejection(data)


METAS: dict[str, bytes] = {
    "no JSON": b"{",
    "no object": b"[]",
    "another version": meta(1, Version=2),
    "a text as index": meta(1, Index="5"),
    "a negative term": meta(1, Term=-1),
    "a huge index": meta(1, Index=1 << 64),
    "servers of another form": meta(1, Configuration={"Servers": [1]}),
    "a configuration of another form": meta(1, Configuration=7),
    "deep": b'{"ID":' + b"[" * 100_000 + b"]" * 100_000 + b"}",
    "no text": b"\xff\xfe",
}


@pytest.mark.parametrize("document", METAS.values(), ids=METAS)
def test_invalid_metadata_is_rejected(document: bytes) -> None:
    files = {"meta.json": document, "state.bin": CONTENT}
    assert "metadata" in rejection(compressed_tar(*files.items(), ("SHA256SUMS", sums(files))))


@pytest.mark.parametrize("member", ["state.bin", "meta.json", "SHA256SUMS"])
def test_decompression_bomb_is_rejected_by_its_header(member: str) -> None:
    """The archive holds 1.5 GB of zeros in 1.5 MB, and none of it is unpacked."""
    info = tarfile.TarInfo(member)
    info.size = 1500 << 20
    bomb = gzip.compress(info.tobuf(tarfile.USTAR_FORMAT) + bytes(100_000))
    target = io.BytesIO()
    with pytest.raises(BadArchive, match="bytes"):
        open_container(io.BytesIO(bomb), target, LIMIT, lambda _size: None)
    assert target.tell() == 0


def test_error_from_the_checkpoint_stops_reading() -> None:
    def refuse(_size: int) -> None:
        raise DiskNearlyFull("no room")

    with pytest.raises(DiskNearlyFull):
        open_container(io.BytesIO(archive()), io.BytesIO(), LIMIT, refuse)


def flips(data: bytes) -> Callable[[int], bytes]:
    return lambda at: data[:at] + bytes((data[at] ^ 0x10,)) + data[at + 1 :]


def test_every_flipped_bit_is_detected() -> None:
    """The gzip CRC and ``SHA256SUMS`` cover everything except the gzip header."""
    data = archive(state([]))
    flipped = flips(data)
    for at in range(10, len(data)):
        try:
            content = read(flipped(at))
        except BadArchive:
            continue
        assert content == state([]), "only a padding bit may be flipped unnoticed"


def test_every_truncation_is_detected() -> None:
    data = archive(state([]))
    for size in range(len(data)):
        with pytest.raises(BadArchive):
            read(data[:size])
