"""Measures steps, and estimates how long a process waits for collectives in the ordinary ones."""

from __future__ import annotations

from collections import deque

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .hooks import Progress

PERIOD_SECONDS = 60.0
# Over fewer steps, batches of uneven length can look like a slow rank.
MIN_STEPS = 60
RECENT_STEPS = 15
# A step that takes this much longer than the median has done something else, such as logging.
MAX_LENGTH_RATIO = 2.0


class WaitingTime:
    def __init__(self, progress: Progress) -> None:
        self._progress = progress
        # Every long step is seen, because it outlasts the interval between two records.
        self.longest_step = 0.0
        # The step that was seen last, and the time waited in it.
        self._step = 0
        self._waited = 0.0
        # For each step that was seen: its end, its number, and the time waited.
        self._finished: deque[tuple[float, int, float]] = deque()

    def record(self, now: float, waited: float) -> None:
        step = self._progress.steps
        if step != self._step:
            self._finish_step(now, step)
            self._step = step
            self._waited = 0.0
        self._waited += waited

    def _length_of(self, step: int) -> float:
        return self._progress.time_of(step + 1) - self._progress.time_of(step)

    def _finish_step(self, now: float, current: int) -> None:
        if not self._step:
            return
        recent = sorted(map(self._length_of, range(max(1, current - RECENT_STEPS), current)))
        length = self._length_of(self._step)
        self.longest_step = max(self.longest_step, length)
        is_ordinary = length <= MAX_LENGTH_RATIO * recent[len(recent) // 2]
        self._finished.append((now, self._step, self._waited if is_ordinary else 0.0))

        while len(self._finished) > 1:
            end, step, _ = self._finished[1]
            if now - end < PERIOD_SECONDS or self._step - step < MIN_STEPS:
                break
            self._finished.popleft()

    def summary(self) -> dict[str, Any] | None:
        """Returns a `muster_health::Waiting`, once there are enough steps."""
        if not self._finished:
            return None
        start, first_step, earlier = self._finished[0]
        end, last_step, _ = self._finished[-1]
        if last_step - first_step < MIN_STEPS:
            return None
        waited = sum(waited for _, _, waited in self._finished) - earlier
        return {
            "waited": max(0, int(waited * 1000)),
            "steps": last_step - first_step,
            "period": int((end - start) * 1000),
        }
