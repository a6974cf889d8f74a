"""Samples of the time, which stand in for the stamps of dropped changes."""

from bisect import bisect_right
from collections.abc import Callable
from typing import Final

from kvnode.server.core.store.encoding.retention import SAMPLE, Get, read_samples

SAMPLES_MAX: Final = 256


class Samples:
    """The stored samples, and those that one trim adds."""

    def __init__(self, get: Get) -> None:
        self._samples = read_samples(get)

    def add(self, index: int, time_us: int) -> None:
        """Add a sample, and drop those that a clock has overtaken by jumping back."""
        if time_us <= 0:
            return
        while self._samples and self._samples[-1][1] >= time_us:
            self._samples.pop()
        self._samples.append((index, time_us))

    def index_at(self, time_us: int) -> int:
        """Return the last sampled index up to a time, or the first one if all samples are later."""
        position = bisect_right(self._samples, time_us, key=lambda sample: sample[1])
        return self._samples[max(0, position - 1)][0] if self._samples else 0

    def horizon(self, is_old: Callable[[int, int], bool]) -> int:
        """Return the highest sampled index that is old, or 0."""
        return max([index for index, time_us in self._samples if is_old(index, time_us)], default=0)

    def packed(self, reach: int) -> bytes:
        """Return the samples from ``reach`` on, thinned so that their distance grows with their age."""
        old = len([index for index, _ in self._samples if index <= reach])
        samples = self._samples[max(0, old - 2) :]
        while len(samples) > SAMPLES_MAX:
            newest = samples[-1][1]
            spans = [
                ((samples[at + 1][1] - samples[at - 1][1]) / (newest - samples[at][1]), at)
                for at in range(1, len(samples) - 1, 2)
            ]
            dropped = {at for _, at in sorted(spans)[: len(samples) - SAMPLES_MAX * 7 // 8]}
            samples = [sample for at, sample in enumerate(samples) if at not in dropped]
        return b"".join([SAMPLE.pack(index, time_us) for index, time_us in samples])
