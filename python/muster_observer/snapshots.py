"""Copies a few values of tensors without waiting for a device."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

VALUES_PER_TENSOR = 128
MAX_COPIED_ELEMENTS = 1 << 20


class Snapshot:
    def __init__(self, torch: Any) -> None:
        self._torch = torch
        self._parts: list[Any] = []
        self._events: list[Any] = []
        # Whether nothing had to be left out.
        self.is_whole = True

    def add(self, tensor: Any) -> None:
        view = self._evenly_spaced(tensor)
        if view is None:
            self.is_whole = False
        elif view.is_cuda:
            cuda = self._torch.cuda
            self._parts.append(view.to("cpu", non_blocking=True))
            self._events.append(cuda.current_stream(view.device).record_event())
        else:
            self._parts.append(view.tolist())

    def _evenly_spaced(self, tensor: Any) -> Any:
        torch = self._torch
        # Subclasses, such as fake and quantized tensors, give operations their own meaning.
        is_plain = type(tensor) in (torch.Tensor, torch.nn.Parameter)
        if not is_plain or tensor.layout != torch.strided or tensor.is_nested:
            return None
        if tensor.is_quantized or tensor.is_complex() or tensor.device.type not in ("cpu", "cuda"):
            return None
        if torch._C._functorch.is_functorch_wrapped_tensor(tensor) or is_capturing(torch):
            return None
        if torch._C._len_torch_dispatch_stack() or torch._C._is_tracing():
            # The operations would become part of a graph, or of what a mode counts or replays.
            return None
        if not tensor.untyped_storage().nbytes():
            # FSDP frees the storage of a parameter, and keeps its shape.
            return None

        tensor = tensor.detach()
        count = tensor.numel()
        span = 1 + sum((size - 1) * stride for size, stride in zip(tensor.shape, tensor.stride()))
        if span != count:
            if count > MAX_COPIED_ELEMENTS:
                return None
            tensor = tensor.contiguous()
        # An odd distance does not stay in one column.
        distance = count // VALUES_PER_TENSOR | 1
        return tensor.as_strided((count // distance,), (distance,))

    def is_ready(self) -> bool:
        if not self._events:
            return True
        return not is_capturing(self._torch) and all(event.query() for event in self._events)

    def parts(self) -> list[list[Any]]:
        """Returns the values of each tensor, once the snapshot is ready."""
        return [part if isinstance(part, list) else part.tolist() for part in self._parts]


def is_capturing(torch: Any) -> bool:
    """Whether a CUDA graph is being captured, which would replay a copy and forbids a query."""
    return bool(torch.cuda.is_initialized() and torch.cuda.is_current_stream_capturing())
