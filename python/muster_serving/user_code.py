"""Runs a user's code on the main thread, reports where it fails, and limits its time.

Such code may rely on the thread that has loaded it: `torch.set_grad_enabled`, SQLite and signal
handlers do. So it is the event loop that runs on another thread.
"""

from __future__ import annotations

import asyncio
import faulthandler
import os
import queue
import sys
import threading
import traceback
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple, NoReturn

from . import grpc_api
from .api import Request, Response, refusal
from .model import RequestError, summary
from .runner import Runner

# Code that holds the interpreter's lock keeps timers from running. This long after its limit,
# faulthandler, which needs no lock, prints the stacks and ends the process.
_LOCKED_SECONDS = 5
_SENDING_SECONDS = 0.2


class Source(NamedTuple):
    """The user's file. Messages name the innermost line in its folder."""

    file: Path

    def describe(self, error: BaseException) -> str:
        place = self._place(traceback.extract_tb(error.__traceback__))
        return f"{type(error).__name__}{place}: {summary(error)}"

    def report_hang(self, activity: str, seconds: float, option: str) -> str:
        """Prints the stack of the main thread. Returns a message that says where it is."""
        stack = traceback.extract_stack(sys._current_frames()[threading.main_thread().ident or 0])
        own = [index for index, frame in enumerate(stack) if self._is_own(frame)]
        print(*traceback.format_list(stack[min(own, default=0) :]), sep="", file=sys.stderr)
        return (
            f"{activity} is still running{self._place(stack)} after {seconds:g} s; "
            f"the argument {option}=SECONDS changes that limit"
        )

    def _is_own(self, frame: traceback.FrameSummary) -> bool:
        path = Path(frame.filename)
        return path.is_relative_to(self.file.parent) and "site-packages" not in path.parts

    def _place(self, stack: traceback.StackSummary) -> str:
        for frame in reversed(stack):
            if self._is_own(frame):
                name = Path(frame.filename).relative_to(self.file.parent)
                return f" in {name}, line {frame.lineno}"
        return ""


def exit_with(message: str) -> NoReturn:
    """Does not wait for the threads that the user's code has started."""
    sys.stdout.flush()
    print(message, file=sys.stderr, flush=True)
    os._exit(1)


@contextmanager
def _interpreter_limit(seconds: float) -> Iterator[None]:
    faulthandler.dump_traceback_later(seconds + _LOCKED_SECONDS, exit=True, file=2)
    try:
        yield
    finally:
        faulthandler.cancel_dump_traceback_later()


@contextmanager
def load_limit(source: Source, seconds: float) -> Iterator[None]:
    """Ends the process if the block takes longer."""

    def give_up() -> None:
        reason = source.report_hang("it", seconds, "--load_timeout")
        exit_with(f"cannot load {source.file.name}: {reason}")

    timer = threading.Timer(seconds, give_up)
    timer.start()
    try:
        with _interpreter_limit(seconds):
            yield
    finally:
        timer.cancel()


class _Call(NamedTuple):
    handle: Callable[[Request], Response]
    request: Request
    reply: Callable[[Response], None]

    def refuse(self, error: RequestError) -> None:
        is_grpc = grpc_api.is_grpc(self.request)
        self.reply(grpc_api.refusal(error) if is_grpc else refusal(error))


class MainThreadRunner(Runner):
    """Hands predictions from the event loop to the main thread, which calls `work`.

    A thread cannot be stopped, so a prediction that exceeds its time ends the process. The replica
    is then restarted.
    """

    def __init__(self, source: Source, seconds: float) -> None:
        self._source = source
        self._seconds = seconds
        self._calls: deque[_Call] = deque()
        """The call that runs, and those that wait for it."""
        self._next: queue.SimpleQueue[_Call] = queue.SimpleQueue()
        self._has_hung = False

    def run(
        self,
        handle: Callable[[Request], Response],
        request: Request,
        reply: Callable[[Response], None],
    ) -> None:
        call = _Call(handle, request, reply)
        if self._has_hung:
            call.refuse(RequestError("the predictor has hung, and is being restarted", 503))
        elif request.method != b"POST":
            reply(handle(request))
        else:
            self._calls.append(call)
            if len(self._calls) == 1:
                self._start()

    def work(self, loop: asyncio.AbstractEventLoop) -> NoReturn:
        while True:
            call = self._next.get()
            with _interpreter_limit(self._seconds):
                response = call.handle(call.request)
            loop.call_soon_threadsafe(self._finish, response)

    def _start(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._seconds, self._give_up)
        self._next.put(self._calls[0])

    def _finish(self, response: Response) -> None:
        if self._has_hung:
            return
        self._timer.cancel()
        call = self._calls.popleft()
        if self._calls:
            self._start()
        call.reply(response)

    def _give_up(self) -> None:
        self._has_hung = True
        reason = self._source.report_hang("the prediction", self._seconds, "--predict_timeout")
        asyncio.get_running_loop().call_later(_SENDING_SECONDS, exit_with, reason)

        self._calls.popleft().refuse(RequestError(reason, 504))
        for call in self._calls:
            self.run(*call)
