"""Tests the rule of flatness on synthetic hours, whose shapes are functions of the minute."""

import random
import unittest
from collections.abc import Callable

from flatness import BYTES_LIMIT, CPU_LIMIT, MEMORY_LIMIT, TooFewSamples, Trend, trend


def hours(shape: Callable[[float], float], noise: float, seed: int = 0) -> list[Trend]:
    draw = random.Random(seed)
    return [trend([(at_s, shape(at_s / 60) * (1 + draw.uniform(-noise, noise))) for at_s in range(0, 3600, 15)], 3600) for _ in range(50)]


def growths(shape: Callable[[float], float]) -> list[float]:
    return [hour.growth for hour in hours(shape, noise=0.02)]


def cpu_growths(cost: Callable[[float], float], late_slowdown: float) -> list[float]:
    def machine(minute: float) -> float:
        return late_slowdown if minute > 45 else 1

    nodes = hours(lambda minute: cost(minute) * machine(minute), noise=0.15)
    references = hours(machine, noise=0.15, seed=1)
    return [hour.growth_beyond(reference) for hour, reference in zip(nodes, references, strict=True)]


class FlatnessTest(unittest.TestCase):
    def test_growth_in_the_first_half_passes(self) -> None:
        self.assertLess(max(growths(lambda minute: 20 + min(minute, 30))), MEMORY_LIMIT)

    def test_late_spikes_pass(self) -> None:
        self.assertLess(max(growths(lambda minute: 500 if minute > 57 else 50)), MEMORY_LIMIT)

    def test_a_cycle_of_restarts_passes(self) -> None:
        self.assertLess(max(growths(lambda minute: 50 + minute % 10)), MEMORY_LIMIT)

    def test_a_slow_leak_fails(self) -> None:
        self.assertGreater(min(growths(lambda minute: 50 + minute / 4)), MEMORY_LIMIT)

    def test_a_cost_for_each_former_member_fails(self) -> None:
        self.assertGreater(min(growths(lambda minute: 500 + 25 * (minute // 5))), BYTES_LIMIT)

    def test_a_late_step_fails(self) -> None:
        self.assertGreater(min(growths(lambda minute: 55 if minute > 53 else 50)), MEMORY_LIMIT)

    def test_a_change_in_the_speed_of_the_machine_passes(self) -> None:
        for slowdown in (0.7, 1, 1.3):
            self.assertLess(max(cpu_growths(lambda _: 100, slowdown)), CPU_LIMIT)

    def test_growing_cpu_time_fails_also_on_a_slowing_machine(self) -> None:
        for slowdown in (1, 1.3):
            self.assertGreater(min(cpu_growths(lambda minute: 10 + minute, slowdown)), CPU_LIMIT)

    def test_too_few_samples_give_no_verdict(self) -> None:
        with self.assertRaises(TooFewSamples):
            trend([(at_s, 1) for at_s in range(58)], 100)


if __name__ == "__main__":
    unittest.main()
