"""Copies a few values of tensors without waiting for a device."""

from __future__ import annotations

import ctypes
from collections import deque

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

VALUES_PER_TENSOR = 128
MAX_COPIED_ELEMENTS = 1 << 20


class PinnedBuffer:
    """Receives values from a GPU. It is reused, and never freed.

    Freeing pinned memory or an event calls CUDA, wherever Python happens to do it. That aborts a
    forked process, such as a DataLoader's worker, and blocks with the GIL if the stream is stuck.
    """

    def __init__(self, torch: Any, dtype: Any, pool: deque[PinnedBuffer]) -> None:
        # This reference outlasts even the shutdown of the interpreter.
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(self))
        self._pool = pool
        self._count = 0
        self._event = torch.cuda.Event()
        # A tensor from inference mode could not be overwritten outside of it.
        with torch.inference_mode(False):
            size = 2 * VALUES_PER_TENSOR
            self._values = torch.empty(size, dtype=dtype, device="cpu", pin_memory=True)

    def copy_from(self, view: Any, stream: Any) -> None:
        self._count = view.numel()
        self._values[: self._count].copy_(view, non_blocking=True)
        self._event.record(stream)

    def has_arrived(self) -> bool:
        return bool(self._event.query())

    def tolist(self) -> list[Any]:
        return list(self._values[: self._count].tolist())

    def release(self) -> None:
        """Offers the buffer for reuse. This is safe in any thread or fork."""
        self._pool.append(self)


# The unused buffers for each device and data type, with the one that was released first in front.
_pools: dict[tuple[Any, Any], deque[PinnedBuffer]] = {}


def acquire_buffer(torch: Any, view: Any) -> PinnedBuffer:
    """Returns a buffer for the values of `view` that no copy is writing to."""
    pool = _pools.setdefault((view.device, view.dtype), deque())
    try:
        buffer = pool.popleft()
    except IndexError:
        return PinnedBuffer(torch, view.dtype, pool)
    if buffer.has_arrived():
        return buffer
    # Its snapshot was dropped without being read.
    buffer.release()
    return PinnedBuffer(torch, view.dtype, pool)


class Snapshot:
    def __init__(self, torch: Any) -> None:
        self._torch = torch
        self._parts: list[list[Any] | PinnedBuffer] = []
        self._buffers: list[PinnedBuffer] = []
        # Whether nothing had to be left out.
        self.is_whole = True

    def __del__(self) -> None:
        for buffer in self._buffers:
            buffer.release()

    def add(self, tensor: Any) -> None:
        view = self._evenly_spaced(tensor)
        if view is None:
            self.is_whole = False
        elif view.is_cuda:
            buffer = acquire_buffer(self._torch, view)
            self._buffers.append(buffer)
            buffer.copy_from(view, self._torch.cuda.current_stream(view.device))
            self._parts.append(buffer)
        else:
            self._parts.append(view.tolist())

    def _evenly_spaced(self, tensor: Any) -> Any:
        if not is_readable(self._torch, tensor):
            return None

        tensor = tensor.detach()
        count = tensor.numel()
        span = 1 + sum((size - 1) * stride for size, stride in zip(tensor.shape, tensor.stride()))
        if span != count:
            if count > MAX_COPIED_ELEMENTS:
                return None
            tensor = tensor.contiguous()
        # An odd distance does not stay in one column. It leaves fewer than twice the values.
        distance = count // VALUES_PER_TENSOR | 1
        return tensor.as_strided((count // distance,), (distance,))

    def is_ready(self) -> bool:
        if not self._buffers:
            return True
        return not is_capturing(self._torch) and all(it.has_arrived() for it in self._buffers)

    def parts(self) -> list[list[Any]]:
        """Returns the values of each tensor, once the snapshot is ready."""
        return [part if isinstance(part, list) else part.tolist() for part in self._parts]


def is_readable(torch: Any, tensor: Any) -> bool:
    """Whether ordinary operations can read a tensor now, without an effect on the program."""
    # Subclasses, such as fake and quantized tensors, give operations their own meaning.
    is_plain = type(tensor) in (torch.Tensor, torch.nn.Parameter)
    if not is_plain or tensor.layout != torch.strided or tensor.is_nested:
        return False
    if tensor.is_quantized or tensor.is_complex() or tensor.device.type not in ("cpu", "cuda"):
        return False
    if torch._C._functorch.is_functorch_wrapped_tensor(tensor) or is_capturing(torch):
        return False
    if torch._C._len_torch_dispatch_stack() or torch._C._is_tracing():
        # The operations would become part of a graph, or of what a mode counts or replays.
        return False
    # FSDP frees the storage of a parameter, and keeps its shape.
    return bool(tensor.untyped_storage().nbytes())


def is_capturing(torch: Any) -> bool:
    """Whether a CUDA graph is being captured, which would replay a copy and forbids a query."""
    return bool(torch.cuda.is_initialized() and torch.cuda.is_current_stream_capturing())
