"""Records a pass over a data loader, so that a restarted process can repeat it.

A loader's batches depend on the random states in which its calls find the generators: a sampler
draws in the first calls, and an augmentation in each, also for batches that are fetched ahead. The
model draws from the same generators between the calls. So the record has the states at the start,
at the calls before which something else had drawn, and at the most recent calls.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Any, TypedDict

from torch.utils.data import DataLoader, Dataset, Sampler

from . import support
from .changes import Numbers, SavedNumbers
from .generators import Generators, States, reachable
from .orders import Orders
from .workers import Workers, has_running_workers, start_workers, torch_loader

# Later ones matter only to a stream that shuffles with a generator from which the model draws too.
_MAX_JUMPS = 64
# Accelerate and Lightning each fetch one batch ahead.
_BATCHES_AHEAD = 2
# A job that is preempted often has to make progress, even if its augmentations then differ.
_MAX_REPLAY_SECONDS = 600
_SAMPLER_PARTS = ("sampler", "batch_sampler")
_LOADER_PARTS = ("generator", *_SAMPLER_PARTS, "dataset", "collate_fn")


class Moment(TypedDict):
    """The state of a loader's sampler, data set and collator."""

    states: States
    numbers: SavedNumbers


class SavedPass(TypedDict):
    start: Moment
    end: Moment
    """The moment of the checkpoint."""
    batches: int
    is_exhausted: bool
    jumps: dict[int, States]
    """States by the index of the call, where they are not those that the previous call left."""
    recent: list[tuple[int, States]]
    reuses_workers: bool
    have_workers_drawn: bool
    worker_seconds: float
    """How long workers that draw would take to load the batches again."""
    worker_states: list[States]


class RecordedLoader:
    """Records the current pass, and is its iterator.

    Args:
        kept: How many of the most recent batches `replay` has to return.
    """

    def __init__(self, loader: Any, kept: int = 0) -> None:
        self.loader = loader
        self.batches = 0
        self.is_exhausted = False
        self.iterator: Iterator[Any] = iter(())
        self._workers = Workers.watch(loader)
        # In a cycle, the loader could be left to the garbage collector of a forked worker, which
        # aborts if it frees pinned memory.
        self._numbers = Numbers(lambda: _parts(loader))
        self._generators = Generators({})
        self._orders = Orders(_samplers(loader))
        self._orders_at_iter: States = {}
        # The loader's own generators are saved only if it draws from them.
        self._used = set(Generators.GLOBAL_NAMES)
        self._start: Moment | None = None
        self._reuses_workers = False
        self._left: States = {}
        self._jumps: dict[int, States] = {}
        base = torch_loader(loader)
        ahead = (
            base.num_workers * (base.prefetch_factor or 0) if isinstance(base, DataLoader) else 0
        )
        self._depth = kept + ahead + _BATCHES_AHEAD
        self._recent: deque[tuple[int, States]] = deque()
        self._to_repeat: dict[int, States] = {}
        self._repeated_calls = 0

    def __reduce__(self) -> tuple[Any, ...]:
        """A copy of the framework's trainer gets no running iterator."""
        return iter, ((),)

    def close(self) -> None:
        self.iterator = iter(())
        if self._workers:
            self._workers.close()

    def prepare_pass(self, saved: SavedPass | None = None) -> None:
        """Begins a new record, or repeats a saved one. The caller then sets `iterator`."""
        if saved and saved["reuses_workers"]:
            start_workers(self.loader)
        elif saved and self._workers:
            self._workers.stop()
        if self._workers:
            self._workers.prepare_pass(saved["worker_states"] if saved else [])
        if saved:
            self.restore(saved["start"])

        self.batches, self.is_exhausted = 0, False
        self._reuses_workers = has_running_workers(self.loader)
        previous = self._start
        self._start = saved["start"] if saved else self._capture()
        if previous:
            # A sampler may shuffle between passes, as in `set_epoch`.
            changed = self._start["states"].items() - previous["states"].items()
            self._used.update(name for name, _ in changed if name.startswith(_SAMPLER_PARTS))
        self._left, self._orders_at_iter = {}, {}
        self._jumps = dict(saved["jumps"]) if saved else {}
        self._recent = deque(saved["recent"] if saved else [], self._depth)
        self._to_repeat = {**self._jumps, **dict(self._recent)}
        self._repeated_calls = saved["batches"] + saved["is_exhausted"] if saved else 0

    def start_iterator(self) -> None:
        """Sets `iterator` to that of the loader, whose sampler may change before the first call."""
        self.iterator = iter(self.loader)
        self._orders_at_iter = self._orders.capture()

    def __iter__(self) -> RecordedLoader:
        return self

    def __next__(self) -> Any:
        if self.is_exhausted:
            raise StopIteration
        try:
            is_repeated = self.batches < self._repeated_calls
            batch = self._repeat_call() if is_repeated else self._record_call()
        except StopIteration:
            self.is_exhausted = True
            raise
        self.batches += 1
        return batch

    def _repeat_call(self) -> Any:
        if states := self._to_repeat.pop(self.batches, None):
            self._generators = Generators(_roots(self.loader))
            self._generators.restore(states)
        return next(self.iterator)

    def _record_call(self) -> Any:
        if self._start and self._orders_at_iter and self.batches == 0:
            # In the first epoch, Lightning calls `set_epoch` after it has created the iterator.
            changed = dict(self._orders.capture().items() - self._orders_at_iter.items())
            self._start["states"].update(changed)
            self._used.update(changed)
            self._orders_at_iter = {}
        if self.batches == 1:
            # A sampler or a collator may create its generator for the first batch.
            self._generators = Generators(_roots(self.loader))
        before = self._generators.capture()
        try:
            return next(self.iterator)
        finally:
            after = self._generators.capture()
            if drawn := {name: it for name, it in before.items() if it != after[name]}:
                self._used.update(drawn)
                self._recent.append((self.batches, drawn))
                jumps = {name: it for name, it in drawn.items() if it != self._left.get(name)}
                if jumps and len(self._jumps) < _MAX_JUMPS:
                    self._jumps[self.batches] = jumps
                self._left.update({name: after[name] for name in drawn})

    def skippable(self, saved: SavedPass) -> int:
        """Returns how many batches need not be loaded again, if the data set has an index."""
        return 0 if _replays_workers(saved) else max(saved["batches"] - self._depth - 1, 0)

    def replay(self, kept: int = 0, skipped: int = 0) -> list[Any]:
        """Repeats the saved calls, and returns the last batches.

        Args:
            skipped: How many batches `iterator` leaves out at its start.
        """
        batches: deque[Any] = deque(maxlen=kept)
        while self.batches < self._repeated_calls:
            try:
                batches.append(next(self))
            except StopIteration:
                break
            if self.batches == 1:
                self.batches += skipped
        return list(batches)

    def resume_after(self, saved: SavedPass, *, must_replay: bool) -> None:
        """Puts the loader into the state in which a finished pass has left it."""
        if must_replay:
            self.prepare_pass(saved)
            self.iterator = iter(self.loader)
            self.replay()
        else:
            start_workers(self.loader)
            missing = saved["end"]["states"].keys() - self._capture()["states"].keys()
            if any(path.startswith(("dataset", "collate_fn")) for path in missing):
                # They create their generators for the first batch.
                next(iter(torch_loader(self.loader)), None)
        self.restore(saved["end"])

    def leaves_state_in_workers(self, saved: SavedPass) -> bool:
        """Whether only a replay of a finished pass prepares the workers for the next one."""
        return getattr(self.loader, "persistent_workers", False) and _replays_workers(saved)

    def save(self) -> SavedPass | None:
        if not self._start:
            return None
        start, end = self._start, self._capture()
        # Some generators are used when the iterator is created, or are created during the pass.
        self._used.update(name for name, _ in end["states"].items() - start["states"].items())
        workers = self._workers if self._workers and self._workers.have_drawn() else None
        return SavedPass(
            start=self._without_unused(start),
            end=self._without_unused(end),
            batches=self.batches,
            is_exhausted=self.is_exhausted,
            jumps=self._jumps,
            recent=list(self._recent),
            reuses_workers=self._reuses_workers,
            have_workers_drawn=workers is not None,
            worker_seconds=workers.seconds_per_batch() * self.batches if workers else 0.0,
            worker_states=workers.states() if workers and self._reuses_workers else [],
        )

    def restore(self, moment: Moment) -> None:
        self._numbers.restore(moment["numbers"])
        self._generators = Generators(_roots(self.loader))
        self._generators.restore(moment["states"])
        self._orders.restore(moment["states"])
        self._used.update(moment["states"])

    def _capture(self) -> Moment:
        self._generators = Generators(_roots(self.loader))
        states = {**self._generators.capture(), **self._orders.capture()}
        return Moment(states=states, numbers=self._numbers.capture())

    def _without_unused(self, moment: Moment) -> Moment:
        states = {name: it for name, it in moment["states"].items() if name in self._used}
        return Moment(states=states, numbers=moment["numbers"])


def _replays_workers(saved: SavedPass) -> bool:
    """Whether to load the batches again for the workers' random states. It may warn instead."""
    if saved["worker_seconds"] > _MAX_REPLAY_SECONDS:
        support.notify(
            "the loader's workers continue with other random numbers, because loading the "
            f"epoch's batches again would take {saved['worker_seconds'] / 60:.0f} minutes"
        )
        return False
    return saved["have_workers_drawn"]


def _roots(loader: Any) -> dict[str, Any]:
    loader = torch_loader(loader)
    if isinstance(loader, DataLoader):
        return {name: getattr(loader, name, None) for name in _LOADER_PARTS}
    return {"loader": loader}


def _parts(loader: Any) -> dict[str, Any]:
    """Leaves out whatever else a data set refers to, which may include the trainer."""
    roots = _roots(loader)
    found = reachable(roots).items()
    kinds = (Dataset, Sampler)
    return {path: it for path, it in found if path in roots or issubclass(type(it), kinds)}


def _samplers(loader: Any) -> dict[str, Any]:
    """Includes those that a framework has wrapped in its own."""
    return {
        path: it
        for path, it in _parts(loader).items()
        if path.startswith(_SAMPLER_PARTS) and not issubclass(type(it), Dataset)
    }
