"""A fork server, whose standard input is its listening socket.

See docs/development/adr/0024-warm-starts.md.

    python muster-warm serve MODULE...   serves all jobs that name these modules
    python muster-warm import            is an importer of that server

Modules read environment variables when they are imported, so `serve` keeps one importer for each
set of values.
"""

from __future__ import annotations

import os
import select
import socket
import sys
import time
from contextlib import suppress
from typing import Any

import _warm_process
from _warm_importer import Importer, fork_for_requests
from _warm_messages import receive, try_send

IDLE_TIMEOUT_SECONDS = 300
REQUEST_TIMEOUT_SECONDS = 10
MAX_IMPORTERS = 8


def serve() -> None:
    """Passes requests to importers until none has come for a while."""
    importers: list[Importer] = []
    listener = socket.socket(fileno=0)
    poller = select.poll()
    poller.register(listener, select.POLLIN)
    # When the agent exits, poll reports an error on this pipe.
    poller.register(1, 0)
    while poller.poll(IDLE_TIMEOUT_SECONDS * 1000) == [(0, select.POLLIN)]:
        fds: list[int] = []
        # A client that gets no reply starts cold.
        with listener.accept()[0] as client, suppress(OSError, ValueError):
            client.settimeout(REQUEST_TIMEOUT_SECONDS)
            request = receive(client, fds)
            client.settimeout(None)
            if reason := dispatch(importers, request, [client.fileno(), *fds]):
                try_send(client, {"cold": reason})
        for fd in fds:
            os.close(fd)


def dispatch(importers: list[Importer], request: Any, fds: list[int]) -> str | None:
    """Passes a request to the importer that has its variables. Returns why it cannot."""
    for candidate in importers[:]:
        if time.monotonic() - candidate.last_used > IDLE_TIMEOUT_SECONDS or (
            not candidate.error and candidate.process.poll() is not None
        ):
            candidate.stop()
            importers.remove(candidate)
    variables = request["variables"]
    importer = next((found for found in importers if not found.changed_variables(variables)), None)
    if importer is None:
        if len(importers) == MAX_IMPORTERS:
            names = importers[-1].changed_variables(variables)
            return f"the modules read variables that keep changing: {names}"
        importer = Importer({"variables": variables, "modules": sys.argv[2:]})
        importers.append(importer)
    if not importer.error:
        importer.fork(request, fds)
    return importer.error


if sys.argv[1] == "serve":
    serve()
else:
    _warm_process.run(fork_for_requests())
