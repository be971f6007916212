"""Follows the random states in the worker processes of a `DataLoader`.

Ordinary workers are seeded for each pass, so it is enough to know whether they draw at all.
Persistent workers carry their states from pass to pass. Each of them therefore publishes its states
in shared memory when it begins a pass, or takes those that it finds there.
"""

from __future__ import annotations

import ctypes
import pickle
import time
from enum import IntEnum
from typing import Any

import torch
from torch.utils.data import DataLoader

from .generators import Generators, States

_MAX_STATE_BYTES = 64 << 10
_PUBLICATION_TIMEOUT_SECONDS = 30.0
_POLL_SECONDS = 0.001


class _Status(IntEnum):
    WANTED = 0
    OFFERED = 1
    PUBLISHED = 2


class _Slot(ctypes.Structure):
    _fields_ = (
        ("status", ctypes.c_uint8),
        ("has_drawn", ctypes.c_bool),
        ("batches", ctypes.c_uint64),
        ("seconds", ctypes.c_double),
        ("states", ctypes.c_uint8 * _MAX_STATE_BYTES),
    )

    def read(self) -> States:
        states: States = pickle.loads(bytes(self.states))
        return states

    def write(self, states: States, status: _Status) -> None:
        data = pickle.dumps(states)
        if len(data) > _MAX_STATE_BYTES:
            data = pickle.dumps(
                {name: states[name] for name in Generators.GLOBAL_NAMES & {*states}}
            )
        ctypes.memmove(self.states, data, len(data))
        self.status = status


def torch_loader(loader: Any) -> Any:
    """Returns the loader inside one of Accelerate."""
    return getattr(loader, "base_dataloader", loader)


def has_running_workers(loader: Any) -> bool:
    """Whether the next pass reuses persistent workers, and so draws no seed for new ones."""
    loader = torch_loader(loader)
    return isinstance(loader, DataLoader) and getattr(loader, "_iterator", None) is not None


def start_workers(loader: Any) -> None:
    if getattr(loader, "persistent_workers", False) and not has_running_workers(loader):
        iter(torch_loader(loader))


class Workers:
    """Watches the workers that a loader starts before `close`."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader
        shape = (loader.num_workers, ctypes.sizeof(_Slot))
        memory = torch.zeros(shape, dtype=torch.uint8, device="cpu").share_memory_()
        self._start = loader.worker_init_fn = _WorkerStart(loader.worker_init_fn, memory)
        self._is_responding = True

    @staticmethod
    def watch(loader: Any) -> Workers | None:
        """Returns `None` without workers, and for a loader that runs them in its own way."""
        loader = torch_loader(loader)
        methods = ("__iter__", "_get_iterator")
        is_usual = all(getattr(type(loader), it, None) is getattr(DataLoader, it) for it in methods)
        if not is_usual or not loader.num_workers or has_running_workers(loader):
            return None
        try:
            return Workers(loader)
        except RuntimeError:
            # Shared memory is full or missing, which a loader without tensors can tolerate.
            return None

    def close(self) -> None:
        if self._loader.worker_init_fn is self._start:
            self._loader.worker_init_fn = self._start.original

    def have_drawn(self) -> bool:
        return any(slot.has_drawn for slot in self._slots())

    def seconds_per_batch(self) -> float:
        """Returns the mean time between batches if all workers are busy."""
        slots = self._slots()
        batches = sum(slot.batches for slot in slots)
        return sum(slot.seconds for slot in slots) / len(slots) / batches if batches else 0.0

    def states(self) -> list[States]:
        """Returns the states with which persistent workers began the current pass."""
        return [slot.read() for slot in self._slots()] if self._await_publication() else []

    def prepare_pass(self, states: list[States]) -> None:
        """Lets the workers begin their next pass with these states, or else with their own."""
        # A late worker would take this request for one of the previous pass.
        self._await_publication()
        slots = self._slots()
        for index, slot in enumerate(slots):
            if len(states) == len(slots):
                slot.has_drawn = True
                slot.write(states[index], _Status.OFFERED)
            else:
                slot.status = _Status.WANTED

    def stop(self) -> None:
        if has_running_workers(self._loader):
            self._loader._iterator._shutdown_workers()
            self._loader._iterator = None

    def _slots(self) -> list[_Slot]:
        return [self._start.slot(index) for index in range(len(self._start.memory))]

    def _await_publication(self) -> bool:
        if not has_running_workers(self._loader):
            return False
        deadline = time.monotonic() + _PUBLICATION_TIMEOUT_SECONDS
        while self._is_responding and any(it.status != _Status.PUBLISHED for it in self._slots()):
            self._is_responding = time.monotonic() < deadline
            time.sleep(_POLL_SECONDS)
        return self._is_responding


class _WorkerStart:
    """Takes the place of `worker_init_fn`. Its methods run in a worker, forked or spawned."""

    def __init__(self, original: Any, memory: Any) -> None:
        self.original, self.memory = original, memory

    def slot(self, index: int) -> _Slot:
        return _Slot.from_address(self.memory.data_ptr() + index * ctypes.sizeof(_Slot))

    def __call__(self, index: int) -> None:
        if self.original is not None:
            self.original(index)
        # The script may have passed this function on to a loader with more workers.
        if index >= len(self.memory):
            return
        kind = torch.utils.data._DatasetKind
        create = kind.create_fetcher

        def begin_pass(*arguments: Any, **options: Any) -> Any:
            # The data set may run a loader of its own.
            is_nested = arguments[1] is not torch.utils.data.get_worker_info().dataset
            if is_nested:
                return create(*arguments, **options)
            roots = {"dataset": arguments[1], "collate_fn": arguments[3]}
            slot = self.slot(index)
            generators = Generators(roots)
            if slot.status == _Status.OFFERED:
                generators.restore(slot.read())
            states = generators.capture()
            if slot.status != _Status.PUBLISHED:
                slot.write(states, _Status.PUBLISHED)
            return _WatchedFetcher(create(*arguments, **options), roots, states, slot)

        kind.create_fetcher = begin_pass


class _WatchedFetcher:
    def __init__(self, fetcher: Any, roots: dict[str, Any], states: States, slot: _Slot) -> None:
        self._fetcher, self._roots, self._states, self._slot = fetcher, roots, states, slot
        self._generators: Generators | None = None

    def fetch(self, indices: Any) -> Any:
        started = time.monotonic()
        batch = self._fetcher.fetch(indices)
        self._slot.seconds += time.monotonic() - started
        self._slot.batches += 1
        if not self._slot.has_drawn:
            # A collator may create its generator for the first batch.
            self._generators = self._generators or Generators(self._roots)
            if self._generators.capture() != self._states:
                self._slot.has_drawn = True
        return batch
