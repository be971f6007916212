"""Copies a training's state into the host's memory, so that a thread can write it.

The memory is not pinned, so nothing here calls CUDA when it is freed, as it may be in a fork.
"""

from __future__ import annotations

import io
import mmap
import pickle
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import torch

from .memory import room_for_copy

_ALIGNMENT_BYTES = 64
# Data other than tensors, such as a replay buffer of arrays, is held both pickled and rebuilt.
_COPIES_OF_OTHER_DATA = 2
# Python's `mmap` lacks MADV_WIPEONFORK (Linux 4.14), and conda's builds also lack MADV_FREE.
_MADV_FREE = 8
_MADV_WIPEONFORK = 18


class CannotCopy(Exception):
    """The state has to be written directly. The message says why."""


class _View(NamedTuple):
    """A tensor without its data."""

    storage: int
    dtype: Any
    offset: int
    shape: tuple[int, ...]
    strides: tuple[int, ...]
    requires_grad: bool
    is_parameter: bool


class StateCopies:
    """Holds the copies of one save at a time, in memory that the next save uses again."""

    def __init__(self) -> None:
        self._buffers: list[mmap.mmap] = []
        self._used = 0
        self._room: int | None = None
        self._unwritten = 0

    def take(self, state: Any, folder: Path) -> Callable[[], Any]:
        """Returns a function that rebuilds `state` as it is now, in any thread, until `release`.

        The caller is going to write it to `folder`.
        """
        pickled = io.BytesIO()
        pickler = _Pickler(pickled)
        pickler.dump(state)

        sizes = [_aligned(storage.nbytes()) for storage in pickler.storages]
        try:
            self._reserve(sum(sizes), pickled.tell(), folder)
            buffer = self._next_buffer(max(sum(sizes), 1))
        except (OSError, LookupError, ValueError) as error:
            raise CannotCopy(f"no room can be set aside for a copy: {error!r}") from error

        copies, offset = [], 0
        for storage, size in zip(pickler.storages, sizes):
            copy = torch.empty(0, dtype=torch.uint8, device="cpu")
            if count := storage.nbytes():
                # Each copy has a storage of its own, as its original has.
                copy = torch.frombuffer(buffer, dtype=torch.uint8, offset=offset, count=count)
                copy.copy_(torch.empty(0, dtype=torch.uint8, device=storage.device).set_(storage))
            copies.append(copy.untyped_storage())
            offset += size
        return lambda: _Unpickler(io.BytesIO(pickled.getvalue()), pickler.views, copies).load()

    def release(self) -> None:
        """Lets the kernel take the memory back whenever it is short of it."""
        for buffer in self._buffers[: self._used]:
            buffer.madvise(_MADV_FREE)
        del self._buffers[self._used :]
        self._used, self._room, self._unwritten = 0, None, 0

    def _reserve(self, tensor_bytes: int, other_bytes: int, folder: Path) -> None:
        if self._room is None:
            self._room = room_for_copy(sum(map(len, self._buffers)))
        size = tensor_bytes + _COPIES_OF_OTHER_DATA * other_bytes
        if size > self._room:
            raise CannotCopy(
                f"a copy of {size / 1e6:.0f} MB would leave too little memory for the job"
            )
        # A running script would fail at its own files while the disk is full.
        if self._unwritten + size > shutil.disk_usage(folder).free:
            raise CannotCopy("the disk may have too little room for them")
        self._room -= size
        self._unwritten += size

    def _next_buffer(self, size: int) -> mmap.mmap:
        if self._used == len(self._buffers) or len(self._buffers[self._used]) != size:
            self._buffers[self._used :] = [_allocate(size)]
        self._used += 1
        return self._buffers[self._used - 1]


def _aligned(size: int) -> int:
    return -(-size // _ALIGNMENT_BYTES) * _ALIGNMENT_BYTES


def _allocate(size: int) -> mmap.mmap:
    buffer = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE)
    # A loader's workers would otherwise keep the old pages, and the next copy would need new ones.
    buffer.madvise(_MADV_WIPEONFORK)
    with suppress(OSError):
        buffer.madvise(mmap.MADV_HUGEPAGE)
    return buffer


class _Pickler(pickle.Pickler):
    """Leaves out the tensors, and lists them. Tied weights still share their storage."""

    def __init__(self, file: io.BytesIO) -> None:
        super().__init__(file, pickle.HIGHEST_PROTOCOL)
        self.views: list[_View] = []
        self.storages: list[Any] = []
        self._storage_numbers: dict[tuple[Any, int, int], int] = {}

    def persistent_id(self, value: Any) -> int | None:
        if not issubclass(type(value), torch.Tensor):
            return None
        if not _is_plain(value):
            raise CannotCopy(f"its state has a sharded or special tensor ({type(value).__name__})")

        storage = value.untyped_storage()
        key = (storage.device, storage.data_ptr(), storage.nbytes())
        if key not in self._storage_numbers:
            self._storage_numbers[key] = len(self.storages)
            self.storages.append(storage)
        self.views.append(
            _View(
                storage=self._storage_numbers[key],
                dtype=value.dtype,
                offset=value.storage_offset(),
                shape=tuple(value.shape),
                strides=value.stride(),
                requires_grad=value.requires_grad,
                is_parameter=type(value) is torch.nn.Parameter,
            )
        )
        return len(self.views) - 1


def _is_plain(tensor: Any) -> bool:
    return (
        type(tensor) in (torch.Tensor, torch.nn.Parameter)
        and tensor.device.type in ("cpu", "cuda")
        and tensor.layout == torch.strided
        and not (tensor.is_nested or tensor.is_quantized or tensor.is_conj() or tensor.is_neg())
        and not vars(tensor)
    )


class _Unpickler(pickle.Unpickler):
    def __init__(self, file: io.BytesIO, views: list[_View], storages: list[Any]) -> None:
        super().__init__(file)
        self._views, self._storages = views, storages

    def persistent_load(self, number: int) -> Any:
        view = self._views[number]
        tensor = torch.empty(0, dtype=view.dtype, device="cpu")
        tensor.set_(self._storages[view.storage], view.offset, view.shape, view.strides)
        if view.is_parameter:
            return torch.nn.Parameter(tensor, view.requires_grad)
        return tensor.requires_grad_(view.requires_grad)
