"""Records that would make RocksDB loop forever are rejected. Torn writes are accepted."""

import os
import shutil
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from kvnode.errors import CorruptLog
from kvnode.server.config import Config
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.store import Store
from kvnode.server.replication.disk.rocks import RocksEngineFactory, file_check
from kvnode.server.replication.disk.rocks.file_check import check_records
from tests.support.engine_files import copy_open, newest_file, record

STRANGE = (5, 6, 7, 8, 9, 10, 11, 0x81)


def check_log_of(directory: Path, *records: bytes) -> str:
    (directory / "000001.log").write_bytes(b"".join(records))
    try:
        check_records(directory)
    except CorruptLog as error:
        return str(error)
    return ""


def test_crc32c_matches_the_standard_check_value() -> None:
    assert file_check._crc32c(b"123456789") == 0xE3069283


@pytest.mark.parametrize("kind", STRANGE)
def test_record_with_an_invalid_type_is_reported(tmp_path: Path, kind: int) -> None:
    result = check_log_of(tmp_path, record(b"a"), record(b"bc"), record(b"d", kind))
    assert "000001.log: the record at 17 " in result


def test_invalid_type_in_a_later_block_is_reported(tmp_path: Path) -> None:
    # the rest of the block is too short for a header
    first = record(b"x" * (32 * 1024 - 7 - 3)) + bytes(3)
    assert "the record at 32776 " in check_log_of(tmp_path, first, record(b"a"), record(b"", 5))


def test_data_after_a_torn_record_is_ignored(tmp_path: Path) -> None:
    """RocksDB never reads it, and a power failure must not look like corruption."""
    assert not check_log_of(tmp_path, record(b"a"), record(b"bc", checksum=7), record(b"d", 5))
    assert not check_log_of(tmp_path, record(b"a"), bytes(7), record(b"d", 5))
    assert not check_log_of(
        tmp_path, record(b"a"), struct.pack("<IHB", 1, 60_000, 1), record(b"d", 5)
    )


def test_files_written_by_rocksdb_pass(tmp_path: Path) -> None:
    files = crashed(tmp_path)
    check_records(files)
    size = sum(path.stat().st_size for path in files.glob("*.log"))
    assert size > 3 * 32 * 1024, "several blocks"


def crashed(folder: Path) -> Path:
    """Create the files that a killed process would leave."""
    engine = RocksEngineFactory(folder / "state", Config()).open_current()
    store = Store(engine)
    for index in range(1, 400):
        store.apply_batch([(index, KvSet(b"k%d" % index, b"v" * index))])
        if index == 20:
            engine.flush()
    copy_open(folder / "state", folder / "crashed")
    engine.close()
    return folder / "crashed" / "1"


OPEN = """
import sys
from pathlib import Path
from kvnode.server.replication.disk.rocks import RocksEngineFactory
from kvnode.errors import CorruptLog

for folder in sys.argv[1:]:
    try:
        RocksEngineFactory(Path(folder)).open_current().close()
        print("opened")
    except CorruptLog as error:
        print("refused", error)
"""


def test_no_record_type_makes_opening_hang(tmp_path: Path) -> None:
    """This runs in a child process, because an endless loop in RocksDB cannot be interrupted."""
    files = crashed(tmp_path)
    manifest = newest_file(files, "MANIFEST-*")
    log = newest_file(files, "*.log")
    folders = []
    for path in (manifest, log):
        second = 7 + struct.unpack_from("<IHB", path.read_bytes())[1]
        for kind in STRANGE:
            folder = tmp_path / f"{path.name}-{kind}"
            shutil.copytree(files.parent, folder)
            data = bytearray(path.read_bytes())
            data[second + 6] = kind
            (folder / "1" / path.name).write_bytes(data)
            folders.append(str(folder))
    done = subprocess.run(
        [sys.executable, "-c", OPEN, *folders], capture_output=True, text=True, timeout=60,
        check=True, env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
    )  # fmt: skip
    responses = done.stdout.splitlines()
    assert len(responses) == len(folders)
    assert all(response.startswith("refused") for response in responses), responses
