"""The observer without torch. The stand-ins for GPUs and NCCL refuse what CUDA forbids."""

import gc
import json
import os
import pickle
import signal
import socket
import subprocess
import sys
import time
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from textwrap import dedent
from types import SimpleNamespace

import pytest

import _muster_hooks
from _muster_hooks.observer import snapshots
from _muster_hooks.observer.collectives import Counters, FlightRecorder, turn_recorder_on
from _muster_hooks.observer.hooks import KEPT_STEPS, Observer, Progress
from _muster_hooks.observer.logged import Logger
from _muster_hooks.observer.place import BackwardCalls
from _muster_hooks.observer.reporter import STILL_SECONDS, Reporter
from _muster_hooks.observer.samples import Sampler
from _muster_hooks.observer.snapshots import Snapshot
from _muster_hooks.observer.waiting import WaitingTime


class Gpu:
    """Stands for `torch.cuda`. It notes each event and pinned tensor that is created or freed."""

    # It also stands for the device of a tensor.
    type = "cuda"

    def __init__(self):
        self.is_capturing = False
        self.has_copied = False
        self.created = self.freed = 0

    def is_initialized(self):
        return True

    def is_current_stream_capturing(self):
        return self.is_capturing

    def current_stream(self, _device):
        return self

    def torch(self):
        native = SimpleNamespace(
            _functorch=SimpleNamespace(is_functorch_wrapped_tensor=lambda _: False),
            _len_torch_dispatch_stack=int,
            _is_tracing=bool,
        )
        self.Event = partial(Event, self)
        return SimpleNamespace(
            Tensor=Tensor,
            nn=SimpleNamespace(Parameter=Tensor),
            strided="strided",
            cuda=self,
            _C=native,
            inference_mode=nullcontext,
            empty=partial(Pinned, self),
        )


class Resource:
    def __init__(self, gpu):
        self.gpu = gpu
        gpu.created += 1

    def __del__(self):
        self.gpu.freed += 1


class Event(Resource):
    def record(self, _stream):
        assert not self.gpu.is_capturing

    def query(self):
        assert not self.gpu.is_capturing, "a query invalidates the capture"
        return self.gpu.has_copied


class Pinned(Resource):
    def __init__(self, gpu, _size, dtype, device, pin_memory):
        assert device == "cpu" and pin_memory, "a copy to pageable memory waits for the device"
        super().__init__(gpu)

    def __getitem__(self, _slice):
        return self

    def copy_(self, tensor, non_blocking=False):
        assert non_blocking and not self.gpu.is_capturing
        self.values = tensor.values

    def tolist(self):
        assert self.gpu.has_copied, "the copy has not arrived"
        return self.values


class Tensor:
    layout, dtype, shape = "strided", "float32", (2,)
    is_nested = is_quantized = False
    is_cuda = requires_grad = True
    is_cpu = False

    def __init__(self, gpu, values=(1.0, 2.0)):
        self.device, self.values = gpu, values

    def is_complex(self):
        return False

    def untyped_storage(self):
        return SimpleNamespace(nbytes=lambda: 8)

    def numel(self):
        return 2

    def stride(self):
        return (1,)

    def detach(self):
        return self

    def as_strided(self, _size, _stride):
        return self


def snapshot_of(gpu, values=(1.0, 2.0)):
    snapshot = Snapshot(gpu.torch())
    snapshot.add(Tensor(gpu, values))
    return snapshot


def test_a_gpu_is_never_waited_for_or_touched_during_a_capture():
    gpu = Gpu()
    snapshot = snapshot_of(gpu)
    assert not snapshot.is_ready()

    gpu.has_copied = gpu.is_capturing = True
    snapshot.add(Tensor(gpu))
    assert not snapshot.is_ready() and not snapshot.is_whole
    gpu.is_capturing = False
    assert snapshot.is_ready() and snapshot.parts() == [[1.0, 2.0]]


def test_events_and_pinned_tensors_are_reused_once_their_copy_has_arrived():
    gpu = Gpu()
    snapshot_of(gpu)
    unread = snapshot_of(gpu, (3.0, 4.0))
    assert gpu.created == 4, "the first copy may still be written"

    gpu.has_copied = True
    for step in range(100):
        assert snapshot_of(gpu, (step, step)).parts() == [[step, step]]
    assert unread.parts() == [[3.0, 4.0]]
    assert gpu.created == 4


def test_events_and_pinned_tensors_are_never_freed():
    """That would call CUDA, which aborts a fork, and blocks any thread behind a stuck stream."""
    gpu = Gpu()
    snapshot_of(gpu)
    garbage = snapshot_of(gpu)
    garbage.cycle = garbage
    del garbage
    # The shutdown of an interpreter does this, also in a fork.
    snapshots._pools.clear()
    gc.collect()
    assert (gpu.created, gpu.freed) == (4, 0)


def test_an_optimizer_that_another_thread_collects_causes_no_call_to_the_device():
    """That thread cannot see that the training's thread is capturing a graph."""
    gpu = Gpu()
    sampler = Sampler(Observer(gpu.torch()))
    sampler._checks.append((1, snapshot_of(gpu)))
    gpu.is_capturing = True
    gpu.is_current_stream_capturing = bool
    sampler._observer.progress.thread = -1
    sampler._check_at_end([{"params": [Tensor(gpu)]}])


def test_reading_a_stuck_flight_recorder_collects_none_of_the_programs_garbage():
    gpu = Gpu()
    gc.collect()
    garbage = Resource(gpu)
    garbage.cycle = garbage
    del garbage

    reporter = Reporter(Observer(None), Progress())
    counters = Counters()
    counters.has_unfinished = True
    entries = json.dumps([{"input_sizes": [[1]]}] * 2000)
    reporter._recorder = SimpleNamespace(
        counters=lambda: counters, waits=lambda: {"groups": len(json.loads(entries))}
    )
    reporter._frame = lambda: None
    reporter._look()
    reporter._moved_at -= STILL_SECONDS
    reporter._look()

    assert reporter._waits == {"groups": 2000}
    assert gpu.freed == 0 and gc.isenabled()


TORCH = "/env/site-packages/torch/distributed/distributed_c10d.py"


def entry(name, state, group="0", sequence=1, calls=(), **fields):
    """Returns an entry of Flight Recorder that line 18 of a program has issued through `calls`."""
    frames = [{"filename": TORCH, "line": 1, "name": call} for call in calls]
    return {
        "process_group": [group, ""],
        "collective_seq_id": sequence,
        "p2p_seq_id": 1,
        "profiling_name": f"nccl:{name}",
        "input_sizes": [[2, 3]],
        "state": state,
        "retired": state == "completed",
        "is_p2p": name.startswith(("send", "recv")),
        "frames": [*frames, {"filename": "/project/train.py", "line": 18, "name": "main"}],
        **fields,
    }


def recorder_with(entries, backward_calls=None, started="-1"):
    """Returns the reader of a recorder for two groups. The second has the ranks 4 and 6."""
    entries = [{**entry, "record_id": index} for index, entry in enumerate(entries)]
    status = {"enqueued": "2", "started": started, "completed": "1"}
    status = {f"last_{name}_collective": value for name, value in status.items()}

    def dump(encode, with_entries, *_options, backend="gloo"):
        found = {"pg_status": {"0": status}, "entries": entries if with_entries else []}
        return encode(found if backend == "nccl2" else {})

    native = SimpleNamespace(
        _dump_fr_trace_json=partial(dump, json.dumps),
        _dump_fr_trace=partial(dump, pickle.dumps),
        FlightRecorderHook=object,
    )
    world = SimpleNamespace(
        pg_backend_config={0: "cuda:nccl", 1: "cuda:nccl"},
        pg_names={0: "0", 1: "1"},
        pg_group_ranks={0: {0: 0, 1: 1}, 1: {4: 0, 6: 1}},
    )
    distributed = SimpleNamespace(distributed_c10d=SimpleNamespace(_world=world))
    torch = SimpleNamespace(_C=SimpleNamespace(_distributed_c10d=native), distributed=distributed)
    return FlightRecorder(torch, backward_calls or BackwardCalls())


def test_what_the_host_has_queued_behind_a_blocked_collective_has_not_begun():
    recorder = recorder_with(
        [
            entry("all_reduce", "completed"),
            entry("all_reduce_barrier", "scheduled", group="1", calls=["barrier"]),
            entry("all_reduce", "scheduled", sequence=2),
        ]
    )

    counters = recorder.counters()
    assert counters.has_unfinished and counters.is_communicating is None
    barrier = {"sequence": 1, "operation": "barrier", "elements": None, "is_on_device": True}
    place = {"line": "train.py:18", "call": "barrier", "is_loading": False}
    assert recorder.waits()["groups"] == [
        {
            "name": "nccl:1",
            "begun": 1,
            "unfinished": {**barrier, "is_queued": False, "place": place},
        },
        {"name": "nccl:0", "begun": 1, "unfinished": None},
    ]


def test_a_collective_is_known_to_be_queued_only_if_starts_are_recorded():
    for started, is_queued in [(None, False), (9, False), (7, True)]:
        times = {"time_discovered_started_ns": started, "time_discovered_completed_ns": 9}
        entries = [entry("all_reduce", "completed", **times), entry("all_reduce", "scheduled")]
        assert recorder_with(entries).waits()["groups"][0]["unfinished"]["is_queued"] == is_queued


def test_the_start_of_a_queued_collective_is_progress():
    """Otherwise the reporter would keep saying that the GPU has not reached it."""
    queued, running = (recorder_with([], started=it).counters() for it in ("1", "2"))
    assert queued.values != running.values


def test_a_collective_of_autograds_thread_has_the_line_of_the_backward_pass():
    calls = BackwardCalls()

    def backward_at(line):
        source = "\n" * (line - 1) + "calls.note(sys._getframe())"
        exec(compile(source, "/project/train.py", "exec"), {"sys": sys, "calls": calls})
        return time.time_ns()

    def place_at(issued):
        queued = entry("all_reduce", "scheduled", frames=[], time_created_ns=issued)
        return recorder_with([queued], calls).waits()["groups"][0]["unfinished"]["place"]

    before = time.time_ns() - 1
    first, second = backward_at(2), backward_at(7)
    assert place_at(before) is None
    assert [place_at(it)["line"] for it in (first, second)] == ["train.py:2", "train.py:7"]


def test_only_a_blocking_transfer_names_its_peer():
    def transfer(*entries):
        return recorder_with(entries).waits()["transfer"]

    recv = entry("recv 0<-1", "scheduled", group="1", calls=["irecv", "recv"])
    assert transfer(recv)["blocking"] == {"direction": "recv", "peer": 6}
    assert transfer(recv)["place"]["line"] == "train.py:18"

    # The older backend marks only the entry that follows a batch as finished.
    in_batch = entry("recv 0<-1", "scheduled", calls=["irecv", "batch_isend_irecv"])
    assert transfer(in_batch)["blocking"] is None
    assert transfer(in_batch, in_batch, entry("coalesced", "scheduled"))["blocking"] is None
    assert transfer(in_batch, in_batch, entry("coalesced", "completed")) is None
    assert transfer(in_batch, entry("coalesced", "completed"), recv)["blocking"]["peer"] == 6


def test_the_recorder_gets_a_size_only_if_the_program_has_chosen_none(monkeypatch):
    given = []
    monkeypatch.setattr(os, "environ", {})
    monkeypatch.setattr(os, "putenv", lambda *variable: given.append(variable))
    newer, older = (
        SimpleNamespace(_C=SimpleNamespace(_distributed_c10d=SimpleNamespace(**names)))
        for names in ({"_dump_fr_trace": None}, {})
    )
    turn_recorder_on(newer)
    turn_recorder_on(older)
    assert given == [("TORCH_FR_BUFFER_SIZE", "2000"), ("TORCH_NCCL_TRACE_BUFFER_SIZE", "2000")]

    os.environ["TORCH_NCCL_TRACE_BUFFER_SIZE"] = "0"
    turn_recorder_on(newer)
    assert len(given) == 2


def test_waiting_counts_only_in_ordinary_steps_of_the_last_minute():
    progress = Progress()
    waiting = WaitingTime(progress)
    now = 0.0
    for step in range(1, 2000):
        progress.steps, progress.times[step % KEPT_STEPS] = step, now
        length, waited = (2.0, 1.9) if step % 20 == 0 else (0.1, 0.01)
        waiting.record(now, waited)
        now += length

    summary = waiting.summary()
    assert 60_000 <= summary["period"] <= 62_000
    assert 9 * summary["steps"] <= summary["waited"] <= 10 * summary["steps"]
    assert abs(waiting.longest_step - 2.0) < 1e-6


def stand_in_observer():
    native = SimpleNamespace(_dynamo=SimpleNamespace(eval_frame=None))
    return Observer(SimpleNamespace(compiler=SimpleNamespace(is_compiling=bool), _C=native))


def test_only_the_errors_of_signal_handlers_reach_the_program(monkeypatch):
    def refuse(_number=None, _frame=None):
        raise TimeoutError

    def refuse_without_arguments(*_arguments):
        raise TimeoutError

    monkeypatch.delenv("MUSTER_SOCKET", raising=False)
    observer = stand_in_observer()
    framework = SimpleNamespace(log=lambda: None)
    Logger("framework").after(framework, "log", lambda _: signal.raise_signal(signal.SIGUSR1))
    earlier = signal.getsignal(signal.SIGUSR1)
    try:
        for handler in (partial(refuse), refuse_without_arguments):
            signal.signal(signal.SIGUSR1, handler)
            with pytest.raises(TimeoutError):
                observer.guarded(lambda: signal.raise_signal(signal.SIGUSR1))()
            with pytest.raises(TimeoutError):
                framework.log()
    finally:
        signal.signal(signal.SIGUSR1, earlier)
    assert not observer.is_off

    observer.guarded(refuse)()
    assert observer.is_off


def test_a_process_that_is_no_longer_observed_leaves_its_group(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MUSTER_SOCKET", str(tmp_path / "shim"))
    observer = stand_in_observer()
    with socket.socket(socket.AF_UNIX) as shim:
        shim.bind("shim")
        shim.listen()
        # Its thread fails, because the stand-in has no Flight Recorder.
        observer.join_group(SimpleNamespace(rank=lambda: 1, size=lambda: 2))
        with shim.accept()[0] as connection, connection.makefile() as lines:
            signals = [json.loads(line)["signals"] for line in list(lines)[1:]]
    assert [(it["rank"], it["membership"]) for it in signals] == [(1, {"group": 2}), (1, "unknown")]


def run(program):
    folder = Path(_muster_hooks.__file__).parents[1]
    subprocess.run([sys.executable, "-c", dedent(program)], cwd=folder, check=True, timeout=60)


def test_the_reporter_is_a_real_thread_after_a_library_has_replaced_threads():
    run("""
        import _thread, _muster_hooks
        _thread.start_new_thread = None
        from _muster_hooks.observer import hooks, reporter
        reporter.Reporter(hooks.Observer(None), hooks.Progress()).start()
    """)


def test_reading_the_frames_does_not_deadlock_with_the_garbage_collector():
    run("""
        import gc, threading
        from _muster_hooks.observer.threads import current_frames
        class Node: pass
        for allocations in range(-2, 4):
            gc.set_threshold(700)
            gc.collect()
            garbage = Node()
            garbage.cycle, garbage.local = garbage, threading.local()
            del garbage
            kept = [Node(), Node(), Node(), Node()]
            gc.set_threshold(gc.get_count()[0] + allocations)
            current_frames()
        assert gc.isenabled()
    """)
