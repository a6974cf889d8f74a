"""``python -m tests.corruption.little_room agent ...``: a node that takes its volume for a small one.

The segments of its log are 512 KiB long instead of 16 MiB, of which most would be zeros: copying and reading
them hundreds of times takes long.
"""

from __future__ import annotations

from kvnode.cli.main import main
from kvnode.disk import spare_segment

if __name__ == "__main__":
    spare_segment.SEGMENT_BYTES_MAX = 512 << 10
    main()
