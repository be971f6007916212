"""Reads the state of collectives from torch's Flight Recorder, whose functions are private."""

from __future__ import annotations

import json
import math
from functools import partial

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    # Its arguments: whether to list the collectives, and whether only the unfinished ones.
    Dump = Callable[[bool, bool], bytes]

# With NCCL, newer versions of torch keep one recorder for each implementation.
NCCL_RECORDERS = ("nccl", "nccl2", "nccl-lazy")
EQUAL_SIZE_OPERATIONS = ("all_reduce", "broadcast")
MAX_GROUPS = 64


class Counters:
    """A reading of the counters of all groups. It makes no call to a device."""

    def __init__(self) -> None:
        self.values: list[Any] = []
        self.has_unfinished = False
        # None if the backend does not tell when a collective has started.
        self.is_communicating: bool | None = None
        self.is_on_device = False


class FlightRecorder:
    def __init__(self, torch: Any) -> None:
        self._native = torch._C._distributed_c10d
        self._world = torch.distributed.distributed_c10d._world
        self._backends: list[str] = []
        self._functions: list[tuple[str, Dump]] = []

    def _dumps(self) -> list[tuple[str, Dump]]:
        """Returns the recorders of the backends in use. Older versions of torch have none."""
        backends = list(self._world.pg_backend_config.values())
        if backends == self._backends:
            return self._functions

        self._backends = backends
        self._functions = []
        generic = getattr(self._native, "_dump_fr_trace_json", None)
        if generic and any("gloo" in backend for backend in backends):
            self._functions.append(("gloo", generic))
        if any("nccl" in backend for backend in backends):
            if hasattr(self._native, "_dump_nccl_trace_json"):
                self._functions.append(("nccl", self._native._dump_nccl_trace_json))
            if generic and hasattr(self._native, "FlightRecorderHook"):
                self._functions += [("nccl", partial(generic, backend=it)) for it in NCCL_RECORDERS]
        return self._functions

    def counters(self) -> Counters:
        counters = Counters()
        for backend, dump in self._dumps():
            for status in json.loads(dump(False, False)).get("pg_status", {}).values():
                enqueued = int(status["last_enqueued_collective"])
                completed = int(status["last_completed_collective"])
                counters.values.append((enqueued, completed))
                counters.has_unfinished |= enqueued > completed
                if backend == "gloo":
                    started = enqueued
                else:
                    # The host runs ahead of a GPU. Only the older implementation sets this,
                    # and only with TORCH_NCCL_ENABLE_TIMING.
                    started = int(status["last_started_collective"])
                    counters.is_on_device |= started > completed
                if started >= 0:
                    counters.is_communicating = counters.is_communicating or started > completed
        return counters

    def groups(self) -> list[dict[str, Any]]:
        """Returns a `muster_health::Group` for each group. This is slow, and may query CUDA events,
        which is not allowed while a graph is captured. So call it only for a thread that is still.
        """
        begun: dict[str, int] = {}
        unfinished: dict[str, dict[str, Any]] = {}
        is_complete = True
        for backend, dump in self._dumps():
            entries = json.loads(dump(True, False)).get("entries", [])
            # The recorder is a ring buffer.
            is_complete &= not entries or entries[0]["record_id"] == 0
            is_device_blocked = False
            for entry in entries:
                is_finished = entry["state"] == "completed" or entry["retired"]
                # The host runs ahead, but the device has not reached what follows.
                is_queued = is_device_blocked and not is_finished
                is_device_blocked |= backend != "gloo" and not is_finished
                if entry["is_p2p"] or is_queued:
                    continue
                name = f"{backend}:{entry['process_group'][0]}"
                begun[name] = entry["collective_seq_id"]
                if not is_finished:
                    unfinished.setdefault(name, describe(entry, backend))

        names = [
            f"{backend}:{name}"
            for group, name in list(self._world.pg_names.items())
            for backend in dict(self._dumps())
            if backend in self._world.pg_backend_config.get(group, "")
        ]
        names.sort(key=lambda name: name not in unfinished)
        return [
            {
                "name": name,
                "begun": begun.get(name, 0 if is_complete else None),
                "unfinished": unfinished.get(name),
            }
            for name in names[:MAX_GROUPS]
        ]


def describe(entry: dict[str, Any], backend: str) -> dict[str, Any]:
    """Returns a `muster_health::Collective`."""
    operation = entry["profiling_name"].rpartition(":")[2].strip("_")
    has_equal_size = operation in EQUAL_SIZE_OPERATIONS
    return {
        "sequence": entry["collective_seq_id"],
        "operation": "barrier" if operation.endswith("barrier") else operation,
        "elements": sum(map(math.prod, entry["input_sizes"])) if has_equal_size else None,
        "is_on_device": backend != "gloo",
    }
