"""The thread that watches the training thread, and sends `muster_health::Signals` to the shim."""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]
import atexit
import os
import sys
from time import monotonic, thread_time

from .. import allocate_lock, channel, report_failure, start_new_thread
from . import hooks, place
from .collectives import Counters, FlightRecorder
from .threads import current_frames, without_gc
from .waiting import WaitingTime

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType
    from typing import Any

# The shim does not count the work of a thread with this name.
THREAD_NAME = b"muster-observer"
REPORT_SECONDS = 2.0
LOOK_SECONDS = 0.25
# The counters list all ranks, so a large gang is looked at less often.
MAX_CPU_SHARE = 0.002
STILL_SECONDS = 5.0
STOP_TIMEOUT_SECONDS = 3.0
# Varying the intervals by this fraction keeps them from matching the period of a step.
GOLDEN_RATIO = 0.618034
# With these, processes train together without one torch process group.
GROUPLESS_LIBRARIES = ("horovod", "mpi4py.MPI", "ray", "flwr", "hivemind", "torchft", "torch_xla")
GROUP_JOINING_LIBRARIES = ("hivemind", "torchft", "ray")


class Reporter:
    def __init__(self, observer: hooks.Observer, progress: hooks.Progress) -> None:
        self._observer = observer
        self._progress = progress
        self._pid = os.getpid()
        self._channel: channel.Channel | None = None
        self._sent: dict[str, Any] = {}
        self._recorder: FlightRecorder | None = None
        self._waiting = WaitingTime(progress)
        self._sees_waiting = False
        self._has_launched = False
        self._looked_at = self._moved_at = monotonic()
        self._position: object = None
        # What the thread waits in. None until it has been still for some time.
        self._waits: dict[str, Any] | None = None
        # Each is held until the thread is to stop, and until it has.
        self._stop = allocate_lock()
        self._stopped = allocate_lock()

    def start(self) -> None:
        self._stop.acquire()
        self._stopped.acquire()
        # Unlike a `threading.Thread`, it is in no list that the program might join or count.
        start_new_thread(self._run, ())
        atexit.register(self._finish)
        # A forked `multiprocessing.Process` exits without `atexit`.
        if util := sys.modules.get("multiprocessing.util"):
            util.Finalize(None, self._finish, exitpriority=0)

    def _finish(self) -> None:
        """Ends the thread, which must not be inside torch when the interpreter shuts down."""
        if os.getpid() != self._pid or not self._stop.locked():
            return
        if sampler := self._observer.sampler:
            self._observer.guarded(sampler.finish_at_exit)()
        self._stop.release()
        self._stopped.acquire(timeout=STOP_TIMEOUT_SECONDS)

    def _run(self) -> None:
        try:
            # Signals must interrupt the program's own system calls.
            _signal.pthread_sigmask(_signal.SIG_BLOCK, _signal.valid_signals())
            name_thread()
            self._report_until_stopped()
        except OSError:
            # The shim is gone, or the program has started this process with another environment.
            self._observer.is_off = True
        except Exception as error:
            self._observer.is_off = True
            report_failure("torch", error)
        finally:
            self._disconnect()
            self._stopped.release()

    def _disconnect(self) -> None:
        if self._channel is None:
            return
        try:
            if self._observer.is_off:
                # The process works on, so the others must not seem to wait for one that has ended.
                self._channel.send({"signals": {**self._sent, "membership": "unknown"}})
        except OSError:
            pass
        self._channel.close()

    def _report_until_stopped(self) -> None:
        # This replaces the signals of the rank's previous process before the others report.
        self._send()
        report_at = monotonic() + REPORT_SECONDS / 2
        phase = cost = 0.0
        while not self._observer.is_off:
            phase = (phase + GOLDEN_RATIO) % 1
            interval = LOOK_SECONDS if self._observer.group else REPORT_SECONDS / 2
            interval = min(max(interval, cost / MAX_CPU_SHARE), REPORT_SECONDS / 2)
            if self._stop.acquire(timeout=interval * (0.5 + phase)):
                self._stop.release()
                self._send()
                return

            started = thread_time()
            self._look()
            cost = 0.9 * cost + 0.1 * (thread_time() - started)
            if self._looked_at >= report_at:
                report_at = self._looked_at + REPORT_SECONDS - interval
                self._send()

    def _frame(self) -> FrameType | None:
        return current_frames().get(self._progress.thread)

    def _look(self) -> None:
        if self._recorder is None and self._observer.group:
            self._recorder = FlightRecorder(self._observer.torch, self._observer.backward_calls)
        counters = self._recorder.counters() if self._recorder else Counters()
        frame = self._frame()
        now = monotonic()

        # With gloo, the counters alone mislead, because collectives finish out of order.
        is_blocked = frame is not None and place.may_wait_for_collective(frame)
        is_waiting = bool(counters.is_communicating) and (is_blocked or counters.is_on_device)
        self._waiting.record(now, min(now - self._looked_at, REPORT_SECONDS) * is_waiting)
        self._sees_waiting = counters.is_communicating is not None
        self._looked_at = now

        position = (frame and (frame.f_code, frame.f_lasti), self._progress.steps, counters.values)
        if position != self._position:
            self._position = position
            self._moved_at = now
            self._waits = None
        elif self._waits is None and self._recorder and now - self._moved_at >= STILL_SECONDS:
            # A collection could free a pinned tensor of the program here. That waits for the stuck
            # stream while it holds the GIL, so nothing would be reported any more.
            self._waits = without_gc(self._recorder.waits) if counters.has_unfinished else {}

    def _send(self) -> None:
        self._sent = self._signals()
        message = {"signals": self._sent}
        if self._channel is not None:
            try:
                self._channel.send(message)
                return
            except OSError:
                # The shim closes its connections when the process joins a new generation.
                self._channel.close()
        self._channel = channel.connect(channel.OPENING)
        self._channel.send(message)

    def _signals(self) -> dict[str, Any]:
        progress, sampler, frame = self._progress, self._observer.sampler, self._frame()
        steps = progress.steps
        if frame and not steps:
            self._has_launched |= place.is_launching(frame)
        now = monotonic()
        return {
            **self._membership(),
            "steps": steps,
            "steps_without_gradient": 0 if self._observer.may_have_changed_weights else steps,
            "since_step": int((now - progress.time_of(steps)) * 1000),
            "longest_gap": int(self._waiting.longest_step * 1000),
            "still_for": int((self._looked_at - self._moved_at) * 1000),
            "place": place.describe(frame) if frame and self._stop.locked() else None,
            "is_in_distributed_call": frame is not None and place.is_in_distributed_call(frame),
            **(self._waits or {}),
            "waiting": self._waiting.summary() if self._sees_waiting else None,
            **(sampler.signals() if sampler else {}),
            **hooks.facts,
        }

    def _membership(self) -> dict[str, Any]:
        group = self._observer.group
        libraries = GROUP_JOINING_LIBRARIES if group else GROUPLESS_LIBRARIES
        rpc = sys.modules.get("torch.distributed.rpc.api")
        has_rpc = bool(getattr(rpc, "_ALL_WORKER_NAMES", None))
        membership: object = {"group": group[1]} if group else "alone"
        if has_rpc or any(name in sys.modules for name in libraries):
            membership = "unknown"
        if self._has_launched and group == (0, 1) and not self._progress.steps:
            membership = "launcher"

        variable = os.environ.get("RANK", os.environ.get("OMPI_COMM_WORLD_RANK", ""))
        rank = group[0] if group else int(variable) if variable.isdecimal() else 0
        return {"rank": rank, "membership": membership}


def name_thread() -> None:
    try:
        with open("/proc/thread-self/comm", "wb") as name:
            name.write(THREAD_NAME)
    except OSError:
        # The process then never looks idle.
        pass
