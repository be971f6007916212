"""Reads the state of collectives from torch's Flight Recorder, whose functions are private."""

from __future__ import annotations

import json
import math
import os
import pickle
import re
from functools import partial

from . import place

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    Entry = dict[str, Any]

# With NCCL, newer versions of torch keep one recorder for each implementation.
NCCL_RECORDERS = ("nccl", "nccl2", "nccl-lazy")
EQUAL_SIZE_OPERATIONS = ("all_reduce", "broadcast")
MAX_GROUPS = 64
SIZE_VARIABLES = ("TORCH_FR_BUFFER_SIZE", "TORCH_NCCL_TRACE_BUFFER_SIZE")
# The default of torch 2.16, in FlightRecorder.hpp.
RECORDER_SIZE = "2000"
# The name of a point-to-point operation, such as `nccl:recv 0<-1`, with its peer in the group.
TRANSFER_NAME = r":(send|recv) \d+(?:->|<-)(\d+)$"


def turn_recorder_on(torch: Any) -> None:
    """Gives the recorder a size, unless the program has. Older versions of torch default to 0."""
    if not any(name in os.environ for name in SIZE_VARIABLES):
        # A torch that knows the first name warns about the second.
        is_generic = hasattr(torch._C._distributed_c10d, "_dump_fr_trace")
        os.putenv(SIZE_VARIABLES[0 if is_generic else 1], RECORDER_SIZE)


class Counters:
    """A reading of the counters of all groups. It makes no call to a device."""

    def __init__(self) -> None:
        self.values: list[Any] = []
        self.has_unfinished = False
        # None if the backend does not tell when a collective has started.
        self.is_communicating: bool | None = None
        self.is_on_device = False


class Recorder:
    """The recorder of one backend."""

    def __init__(self, backend: str, as_json: Callable[..., bytes], pickled: Callable[..., bytes]):
        self.backend = backend
        self._as_json = as_json
        self._pickled = pickled

    def statuses(self) -> list[dict[str, Any]]:
        return list(json.loads(self._as_json(False, False)).get("pg_status", {}).values())

    def entries(self) -> list[Entry]:
        """Returns all entries, the oldest first. The unfinished ones have their Python frames."""
        entries: list[Entry] = json.loads(self._as_json(True, False)).get("entries", [])
        active = pickle.loads(self._pickled(True, True, True)).get("entries", [])
        frames = {entry["record_id"]: entry.get("frames", []) for entry in active}
        return [{**entry, "frames": frames.get(entry["record_id"], [])} for entry in entries]


class FlightRecorder:
    """The recorders of all backends that the process uses."""

    def __init__(self, torch: Any, backward_calls: place.BackwardCalls) -> None:
        self._native = torch._C._distributed_c10d
        self._world = torch.distributed.distributed_c10d._world
        self._backward_calls = backward_calls
        self._backends: list[str] = []
        self._found: list[Recorder] = []

    def _recorders(self) -> list[Recorder]:
        """Returns the recorders of the backends in use. Older versions of torch have none."""
        backends = list(self._world.pg_backend_config.values())
        if backends == self._backends:
            return self._found

        self._backends = backends
        self._found = []
        native = self._native
        has_generic = hasattr(native, "_dump_fr_trace_json")
        if has_generic and any("gloo" in backend for backend in backends):
            self._found.append(Recorder("gloo", native._dump_fr_trace_json, native._dump_fr_trace))
        if any("nccl" in backend for backend in backends):
            if hasattr(native, "_dump_nccl_trace_json"):
                dumps = (native._dump_nccl_trace_json, native._dump_nccl_trace)
                self._found.append(Recorder("nccl", *dumps))
            for name in NCCL_RECORDERS if hasattr(native, "FlightRecorderHook") else ():
                as_json = partial(native._dump_fr_trace_json, backend=name)
                pickled = partial(native._dump_fr_trace, backend=name)
                self._found.append(Recorder("nccl", as_json, pickled))
        return self._found

    def counters(self) -> Counters:
        counters = Counters()
        for recorder in self._recorders():
            for status in recorder.statuses():
                enqueued = int(status["last_enqueued_collective"])
                completed = int(status["last_completed_collective"])
                # The older NCCL backend numbers point-to-point operations separately.
                counters.has_unfinished |= enqueued != completed
                if recorder.backend == "gloo":
                    started = enqueued
                else:
                    # The host runs ahead of a GPU. Only the older implementation sets this,
                    # and only with TORCH_NCCL_ENABLE_TIMING.
                    started = int(status["last_started_collective"])
                    counters.is_on_device |= started > completed
                counters.values.append((enqueued, started, completed))
                if started >= 0:
                    counters.is_communicating = counters.is_communicating or started > completed
        return counters

    def waits(self) -> dict[str, Any]:
        """Returns `groups` and `transfer` for `muster_health::Signals`.

        This is slow, and may query CUDA events, which is not allowed while a graph is captured. So
        call it only for a thread that is still.
        """
        begun: dict[str, int] = {}
        unfinished: dict[str, dict[str, Any]] = {}
        transfer = None
        is_complete = True
        for recorder in self._recorders():
            is_on_device = recorder.backend != "gloo"
            entries = recorder.entries()
            # The recorder is a ring buffer.
            is_complete &= not entries or entries[0]["record_id"] == 0
            sees_starts = any(map(is_seen_to_start, entries))
            is_device_blocked = False
            for entry in merge_batches(entries):
                is_finished = entry["state"] == "completed" or entry["retired"]
                # The host runs ahead, but the device has not reached what follows.
                if is_device_blocked and not is_finished:
                    continue
                is_device_blocked |= is_on_device and not is_finished
                name = f"{recorder.backend}:{entry['process_group'][0]}"
                if entry["is_p2p"]:
                    # With gloo, a process that waits is idle, which shows without the recorder.
                    if is_on_device and not is_finished:
                        transfer = self._describe_transfer(entry)
                    continue
                begun[name] = entry["collective_seq_id"]
                if not is_finished and name not in unfinished:
                    unfinished[name] = {
                        **describe_collective(entry),
                        "is_on_device": is_on_device,
                        "is_queued": is_on_device and sees_starts and entry["state"] == "scheduled",
                        "place": self._origin(entry),
                    }

        names = sorted(self._group_names(), key=lambda name: name not in unfinished)
        groups = [
            {
                "name": name,
                "begun": begun.get(name, 0 if is_complete else None),
                "unfinished": unfinished.get(name),
            }
            for name in names[:MAX_GROUPS]
        ]
        return {"groups": groups, "transfer": transfer}

    def _group_names(self) -> list[str]:
        return [
            f"{backend}:{name}"
            for group, name in list(self._world.pg_names.items())
            for backend in dict.fromkeys(recorder.backend for recorder in self._recorders())
            if backend in self._world.pg_backend_config.get(group, "")
        ]

    def _origin(self, entry: Entry) -> dict[str, Any] | None:
        """Returns a `muster_health::Place` for the line that has issued an operation."""
        lines = python_lines(entry)
        # On a GPU, autograd runs in a thread of its own, which has no frame of the program.
        if not lines or entry.get("thread_name", "").startswith("pt_autograd"):
            return self._backward_calls.describe(entry["time_created_ns"])
        return place.describe_lines(lines)

    def _describe_transfer(self, entry: Entry) -> dict[str, Any]:
        """Returns a `muster_health::Transfer`."""
        transfer = {"blocking": None, "place": self._origin(entry)}
        found = re.search(TRANSFER_NAME, entry["profiling_name"])
        # After `isend` or `irecv`, other operations can proceed, which a peer may need.
        is_blocking = found is not None and any(
            file.endswith("/distributed_c10d.py") and function == found[1]
            for file, _, function in python_lines(entry)
        )
        if found and is_blocking:
            peer = self._global_rank(entry["process_group"][0], int(found[2]))
            if peer is not None:
                transfer["blocking"] = {"direction": found[1], "peer": peer}
        return transfer

    def _global_rank(self, group_name: str, rank_in_group: int) -> int | None:
        for group, name in list(self._world.pg_names.items()):
            if name == group_name:
                ranks = self._world.pg_group_ranks.get(group, {})
                return next((int(it) for it, own in ranks.items() if own == rank_in_group), None)
        return None


def python_lines(entry: Entry) -> list[place.Line]:
    """Returns the stack that has issued an operation, without any frames of C++."""
    frames = entry["frames"]
    return [
        (it["filename"], it["line"], it["name"]) for it in frames if it["filename"].endswith(".py")
    ]


def is_seen_to_start(entry: Entry) -> bool:
    """Whether an entry shows that the backend notices the start of an operation before its end."""
    started = entry.get("time_discovered_started_ns")
    return bool(started) and started != entry.get("time_discovered_completed_ns")


def merge_batches(entries: list[Entry]) -> list[Entry]:
    """Replaces each batch of point-to-point operations with the entry that has its state.

    The older NCCL backend never marks the operations of a batch as finished. It follows them with
    one entry for the whole batch.
    """

    def batch_of(entry: Entry) -> tuple[Any, Any]:
        return entry["process_group"][0], entry.get("p2p_seq_id")

    merged: list[Entry] = []
    for entry in entries:
        is_batch = False
        if entry["profiling_name"].endswith(":coalesced"):
            while (
                merged and is_part_of_batch(merged[-1]) and batch_of(merged[-1]) == batch_of(entry)
            ):
                merged.pop()
                is_batch = True
        merged.append({**entry, "is_p2p": True} if is_batch else entry)
    return merged


def is_part_of_batch(entry: Entry) -> bool:
    return bool(entry["is_p2p"]) and not entry["profiling_name"].endswith(":coalesced")


def describe_collective(entry: Entry) -> dict[str, Any]:
    """Returns the fields of a `muster_health::Collective` that identify the call."""
    operation = entry["profiling_name"].rpartition(":")[2].strip("_")
    has_equal_size = operation in EQUAL_SIZE_OPERATIONS
    return {
        "sequence": entry["collective_seq_id"],
        "operation": "barrier" if operation.endswith("barrier") else operation,
        "elements": sum(map(math.prod, entry["input_sizes"])) if has_equal_size else None,
    }
