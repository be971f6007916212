"""Lets a waiting standby interpreter run the program of this process."""

from __future__ import annotations

import _socket
import _thread
import marshal
import os
import sys

from . import process
from .connections import (
    FOLDER,
    SHIM_SOCKET,
    open_socket,
    read_line,
    read_to_end,
    send_with_streams,
    tell_shim,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, NoReturn

# A standby answers within milliseconds, unless somebody has stopped it.
REPLY_TIMEOUT_SECONDS = 10
PROXY_TITLE = b"muster-proxy"


def hand_over() -> None:
    """Returns if this process has to run the program itself."""
    try:
        offer = take_offer()
        if offer is None:
            return
        pid, plan = offer
        refusal = changed_imports(plan) or ask_standby(pid)
        shim = open_socket(SHIM_SOCKET)
    except (OSError, EOFError):
        return

    # From the shim's reply on, signals are meant for the standby.
    signals: Any = sys.modules["_signal"]
    earlier_mask = signals.pthread_sigmask(signals.SIG_BLOCK, signals.valid_signals())
    try:
        reply = ask_shim(shim, pid, refusal)
    except OSError:
        reply = b""

    if reply == b"replaced":
        os._exit(0)
    if reply == b"proxy":
        act_as_proxy(shim, signals)
    shim.close()
    signals.pthread_sigmask(signals.SIG_SETMASK, earlier_mask)


def ask_shim(shim: _socket.socket, pid: int, refusal: str | None) -> bytes:
    if refusal:
        tell_shim(shim, "refuse", pid=pid, reason=refusal)
        return b""
    tell_shim(shim, "use", pid=pid)
    return read_line(shim)


def take_offer() -> tuple[int, Any] | None:
    """Returns the pid and the plan of the standby that was started like this process."""
    identity = process.identity()
    has_other_arguments = False
    for name in os.listdir(FOLDER):
        if not name.endswith(".offer"):
            continue
        try:
            offered_identity, plan = marshal.loads(process.read(f"{FOLDER}/{name}"))
            if offered_identity == identity:
                # Only one process can remove the file.
                os.remove(f"{FOLDER}/{name}")
                return int(name.removesuffix(".offer")), plan
        except FileNotFoundError:
            continue
        is_same_script = plan["script"] == os.path.join(os.getcwd(), sys.argv[0])
        has_other_arguments |= is_same_script and offered_identity[1:] == identity[1:]

    if has_other_arguments:
        # The standby stays, because a script may make its call later.
        shim = open_socket(SHIM_SOCKET)
        tell_shim(shim, "missed")
        shim.close()
    return None


def changed_imports(plan: Any) -> str | None:
    """Returns a reason if the program no longer begins with the imports that the standby ran."""
    if all(process.stamp(path) == expected for path, expected in plan["sources"].items()):
        return None

    from .program import Program, UnsupportedCall

    try:
        imports = Program(plan["arguments"]).leading_imports()
    except UnsupportedCall as error:
        return str(error)
    if imports[: len(plan["imports"])] != plan["imports"]:
        return "the program's imports have changed"
    return None


def ask_standby(pid: int) -> str | None:
    """Returns the reason if the standby cannot take the place of this process."""
    request = {"attributes": process.attributes(), "variables": dict(os.environ)}
    try:
        connection = open_socket(f"{pid}.sock")
        try:
            connection.settimeout(REPLY_TIMEOUT_SECONDS)
            send_with_streams(connection, request)
            refusal: str | None = marshal.loads(read_to_end(connection))
        finally:
            connection.close()
    except (OSError, EOFError):
        return "its standby does not answer"
    return refusal


def act_as_proxy(shim: _socket.socket, signals: Any) -> NoReturn:
    """Forwards signals to the standby, and exits as it does. The parent waits for this process."""
    # Otherwise `pkill -f` would signal the program twice.
    process.set_title(PROXY_TITLE)
    _thread.start_new_thread(exit_like_standby, (shim, signals))
    # A reader of the output must see its end when the standby closes it.
    for number in (1, 2):
        os.close(number)
    while True:
        received = signals.sigwaitinfo(signals.valid_signals())
        try:
            tell_shim(shim, "signal", number=received.si_signo, sender=received.si_pid)
        except OSError:
            continue


def exit_like_standby(shim: _socket.socket, signals: Any) -> NoReturn:
    try:
        code = int(read_line(shim))
    except (OSError, ValueError):
        code = -signals.SIGKILL
    if code >= 0:
        os._exit(code)

    # Only an exec from this thread removes Python's handlers and the thread that takes signals.
    import resource

    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    signals.pthread_sigmask(signals.SIG_SETMASK, [])
    os.execv("/bin/sh", ["sh", "-c", f"kill -{-code} $$; exit {128 - code}"])
