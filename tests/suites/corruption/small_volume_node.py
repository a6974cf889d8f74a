"""Run a node with a small volume: ``python -m tests.suites.corruption.small_volume_node agent ...``.

Its log segments are 512 KiB instead of 16 MiB, which makes it fast to copy and read them hundreds of
times.
"""

from kvnode.cli.main import main
from kvnode.server.replication.disk import spare_segment

if __name__ == "__main__":
    spare_segment.SEGMENT_BYTES_MAX = 512 << 10
    main()
