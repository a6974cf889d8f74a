"""An uploaded archive shrinks during its last pass, and not before."""

import os
import sys
import tempfile
from random import Random

import pytest

from kvnode.errors import InvariantBroken
from kvnode.server.api.backup.spool import ShrinkingFile


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux can punch holes")
def test_only_the_last_pass_frees_the_file() -> None:
    data = Random(0).randbytes(5_000_000)
    with tempfile.TemporaryFile() as file:
        file.write(data)
        reader = ShrinkingFile(file)
        reader.seek(0)
        first = reader.read(3_000_000)
        reader.free_during_next_pass()
        assert first + reader.read() == data
        reader.seek(0)
        assert b"".join(iter(lambda: reader.read(70_001), b"")) == data
        assert os.fstat(file.fileno()).st_blocks * 512 < 1 << 20
        with pytest.raises(InvariantBroken):
            reader.seek(0)
