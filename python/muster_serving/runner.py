"""Runs predictions one at a time."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from .api import Request, Response

_FAST_SECONDS = 0.02
_SMALL_BODY_BYTES = 1 << 16


class Runner:
    """Runs a fast model on the event loop, and a slow one on a thread.

    Changing threads costs more than a small prediction, but probes must not wait for a large one.
    """

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1)
        self._queued = 0
        self._last_seconds = 0.0

    def run(
        self,
        handle: Callable[[Request], Response],
        request: Request,
        reply: Callable[[Response], None],
    ) -> None:
        is_fast = self._last_seconds < _FAST_SECONDS and len(request.body) < _SMALL_BODY_BYTES
        if request.method != b"POST":
            reply(handle(request))
        elif is_fast and not self._queued:
            reply(self._timed(handle, request))
        else:

            def finish(done: asyncio.Future[Response]) -> None:
                self._queued -= 1
                reply(done.result())

            self._queued += 1
            loop = asyncio.get_running_loop()
            work = loop.run_in_executor(self._thread, self._timed, handle, request)
            work.add_done_callback(finish)

    def _timed(self, handle: Callable[[Request], Response], request: Request) -> Response:
        started = time.perf_counter()
        response = handle(request)
        self._last_seconds = time.perf_counter() - started
        return response
