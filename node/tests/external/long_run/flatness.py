"""Decides whether a series of samples is flat over the second half of a run.

The rule compares the medians of the first and the last third of that half. Medians ignore the spikes that follow a
restart, and each third of the default run includes every kind of restart. A figure that falls counts as flat.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median

# The growth that still counts as flat.
MEMORY_LIMIT = 0.05
# The memory of a restarted node also depends on its age.
RESTARTED_MEMORY_LIMIT = 0.15
BYTES_LIMIT = 0.10
CPU_LIMIT = 0.20
# A short pause includes few of the periodic tasks, so its samples vary more.
IDLE_CPU_LIMIT = 0.35

# With fewer samples in a third, one spike would move its median.
SAMPLES_MIN = 3

# Pairs of the time since the start and a positive value.
Series = Sequence[tuple[float, float]]


class TooFewSamples(Exception):
    """The run is too short for a verdict."""


@dataclass(frozen=True)
class Trend:
    early: float
    late: float

    @property
    def growth(self) -> float:
        return self.late / self.early - 1

    def growth_beyond(self, reference: "Trend") -> float:
        """Discounts a slowdown of the machine, which `reference` measures as the CPU time of constant work."""
        slowdown = max(1.0, reference.late / reference.early)
        return self.late / slowdown / self.early - 1


def trend(series: Series, duration_s: float) -> Trend:
    values = [value for at_s, value in series if at_s >= duration_s / 2]
    third = len(values) // 3
    if third < SAMPLES_MIN:
        raise TooFewSamples(f"the second half has {len(values)} samples, but needs {3 * SAMPLES_MIN}; run for longer")
    return Trend(median(values[:third]), median(values[-third:]))
