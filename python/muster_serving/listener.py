"""Where the server listens: on its replica's Unix socket, or else on a loopback port."""

from __future__ import annotations

import asyncio
import gc
import os
import signal
import sys
from pathlib import Path

import uvloop

from .api import Api
from .http1 import Connection
from .runner import Runner

_BACKLOG = 1024


def socket_path() -> str | None:
    """Returns a path of the replica's socket that is short enough for bind()."""
    if not (given := os.environ.get("MUSTER_ENDPOINT_SOCKET")):
        return None
    path = Path(given)
    path.unlink(missing_ok=True)
    return f"/proc/self/fd/{os.open(path.parent, os.O_PATH)}/{path.name}"


def listen(api: Api, port: int, runner: Runner) -> asyncio.AbstractEventLoop:
    """Returns a loop that answers requests once it runs."""
    loop: asyncio.AbstractEventLoop = uvloop.new_event_loop()

    def accept() -> Connection:
        return Connection(api, runner)

    if path := socket_path():
        loop.run_until_complete(loop.create_unix_server(accept, path, backlog=_BACKLOG))
    else:
        loop.run_until_complete(loop.create_server(accept, "127.0.0.1", port, backlog=_BACKLOG))
    print(f"serving {api.name} ({api.model.platform})", flush=True)
    # Collections would otherwise walk through all objects of the libraries.
    gc.freeze()
    return loop


def serve(api: Api, port: int) -> None:
    loop = listen(api, port, Runner())
    asyncio.set_event_loop(loop)
    loop.add_signal_handler(signal.SIGTERM, loop.stop)
    loop.run_forever()
    # The gateway has no request open at this point, and unloading the libraries takes seconds.
    sys.stdout.flush()
    os._exit(0)
