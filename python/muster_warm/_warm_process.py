"""Makes a fork equivalent to a fresh interpreter started by the client, and supervises it."""

from __future__ import annotations

import builtins
import ctypes
import importlib.machinery
import os
import resource
import runpy
import select
import signal
import site
import socket
import sys
import types
from contextlib import suppress
from typing import Any

from _warm_messages import send, try_send

LIBC = ctypes.CDLL(None, use_errno=True)
PR_SET_PDEATHSIG, PR_SET_NAME, PR_SET_CHILD_SUBREAPER = 1, 15, 36
HOOKS = "_muster_hooks"
CAPABILITY_VERSION = 0x20080522
LIMITS = {getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_")}


def start(request: Any, fds: list[int], imported: set[str], frozen: list[Any]) -> None:
    """Forks the program from its supervisor. Returns in the program once the client allows it."""
    client, stdio = socket.socket(fileno=fds[0]), fds[1:]
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.setsid()
    check_errno(LIBC.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))
    parent = os.getpid()
    program = os.fork()
    for number, file in enumerate(stdio):
        if not program:
            os.dup2(file, number)
        os.close(file)
    if program:
        try:
            # `muster top` uses this name to attribute the children to their replica.
            LIBC.prctl(PR_SET_NAME, b"warm:%d" % request["pid"], 0, 0, 0)
            supervise(client, program)
        finally:
            os._exit(0)
    try:
        adopt_client_context(request)
        check_errno(LIBC.prctl(PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0))
        reset_interpreter(request, imported, frozen)
        send(client, {"ready": os.getpid()})
        if client.recv(1) and os.getppid() == parent:
            return client.close()
    except Exception as error:
        try_send(client, {"cold": str(error)})
    os._exit(1)


def supervise(client: socket.socket, program: int) -> None:
    """Reports the program's exit to the client. Kills all descendants once the client is gone."""
    wakeup_reader, wakeup_writer = os.pipe2(os.O_NONBLOCK)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(wakeup_writer)
    # The shim stops replicas, so the supervisor outlives SIGTERM.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    poller = select.poll()
    poller.register(wakeup_reader, select.POLLIN)
    poller.register(client, 0)
    has_children, timeout = True, None
    while has_children:
        exit_codes = {}
        try:
            while (child := os.waitpid(-1, os.WNOHANG))[0]:
                exit_codes[child[0]] = os.waitstatus_to_exitcode(child[1])
        except ChildProcessError:
            has_children = False
        if program in exit_codes:
            try_send(client, {"ended": {"code": exit_codes[program], "left": has_children}})
        for file, _ in poller.poll(timeout) if has_children else []:
            if file == wakeup_reader:
                os.read(wakeup_reader, 4096)
            else:
                poller.unregister(client)
                timeout = 100
        if timeout:
            kill_children()


def kill_children() -> None:
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError, IndexError), open(f"/proc/{pid}/stat", "rb") as stat:
            if int(stat.read().rpartition(b")")[2].split()[1]) == os.getpid():
                os.kill(int(pid), signal.SIGKILL)


def adopt_client_context(request: Any) -> None:
    """Adopts the client's control groups, limits, namespaces and working directory."""
    pid = request["pid"]
    os.setsid()
    for group in request["groups"]:
        with open(group, "wb") as file:
            file.write(b"0")
    for limit in LIMITS:
        resource.setrlimit(limit, resource.prlimit(pid, limit))
    os.sched_setaffinity(0, os.sched_getaffinity(pid))
    os.setpriority(os.PRIO_PROCESS, 0, os.getpriority(os.PRIO_PROCESS, pid))
    with (
        open(f"/proc/{pid}/oom_score_adj", "rb") as source,
        open("/proc/self/oom_score_adj", "wb") as target,
    ):
        target.write(source.read())
    with open(f"/proc/{pid}/status", "rb") as lines:
        status = dict(line.split(b":", 1) for line in lines)
    os.umask(int(status[b"Umask"], 8))
    for kind in ["user", "mnt", "net", "ipc", "uts"]:
        if not os.path.samefile(f"/proc/{pid}/ns/{kind}", f"/proc/self/ns/{kind}"):
            with open(f"/proc/{pid}/ns/{kind}", "rb") as namespace:
                check_errno(LIBC.setns(namespace.fileno(), 0))
    if not int(status[b"CapPrm"], 16):
        # Entering a user namespace grants all capabilities until the next exec, so drop them.
        check_errno(
            LIBC.capset((ctypes.c_uint32 * 2)(CAPABILITY_VERSION, 0), (ctypes.c_uint32 * 6)())
        )
    os.chdir(request["directory"])
    for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP, signal.SIGXFSZ}:
        if int(status[b"SigIgn"], 16) >> (number - 1) & 1:
            signal.signal(number, signal.SIG_IGN)
        elif signal.getsignal(number) == signal.SIG_IGN:
            is_interrupt = number == signal.SIGINT
            signal.signal(number, signal.default_int_handler if is_interrupt else signal.SIG_DFL)


def search_path(request: Any) -> list[str]:
    """Returns the folders that precede the standard library in `sys.path`."""
    directory, first = request["directory"], request["arguments"][0]
    script_folder = os.path.dirname(os.path.realpath(os.path.join(directory, first)))
    folders = [{"-c": "", "-m": directory}.get(first, script_folder)]
    if request["variables"].get("PYTHONSAFEPATH") and sys.version_info >= (3, 11):
        folders = []
    if python_path := request["variables"].get("PYTHONPATH"):
        folders += [
            os.path.normpath(os.path.join(directory, part)) for part in python_path.split(":")
        ]
    return folders[:1] + list(dict.fromkeys(folders[1:]))


def layer_packages(request: Any) -> str | None:
    """Returns the site-packages of the replica's layer, or None if it uses this Python directly."""
    if os.path.dirname(request["python"]) == os.path.dirname(sys.executable):
        return None
    layer: str = os.path.dirname(os.path.dirname(request["python"]))
    return site.getsitepackages()[0].replace(sys.prefix, layer)


def has_hooks(folder: str) -> bool:
    """Whether this is the folder in which the shim has installed Muster's `sitecustomize`."""
    return all(os.path.exists(f"{folder}/{name}") for name in (HOOKS, "sitecustomize.py"))


def check_imports_are_current(request: Any, imported: set[str]) -> None:
    """Raises an error if a fresh Python would find other modules than the `imported` ones."""
    packages = layer_packages(request)
    installed = os.listdir(packages) if packages else []
    if any(name.endswith(("-info", ".egg-link")) for name in installed):
        raise RuntimeError(
            "the replica has installed packages; name them in muster.dev/packages instead"
        )
    folders = [os.path.join(request["directory"], part) for part in search_path(request)]
    for folder in filter(os.path.isdir, folders):
        for name in os.listdir(folder):
            module, path = name.partition(".")[0], os.path.join(folder, name)
            if module == "sitecustomize" and has_hooks(folder):
                continue
            is_imported = module in imported or module == "sitecustomize"
            if is_imported and (
                name.endswith((".py", ".so")) or os.path.exists(f"{path}/__init__.py")
            ):
                raise RuntimeError(f"{path} takes the place of a module that is imported already")


def reset_interpreter(request: Any, imported: set[str], frozen: list[Any]) -> None:
    """Updates the state that the interpreter and its modules computed when they were loaded."""
    check_imports_are_current(request, imported)
    layer = os.path.dirname(os.path.dirname(request["python"]))
    os.environ.clear()
    os.environ.update(request["variables"])
    if packages := layer_packages(request):
        sys.path.insert(sys.path.index(site.getsitepackages()[0]), packages)
        sys.prefix = sys.exec_prefix = layer
        site.PREFIXES[:] = [layer]
        if os.path.exists(f"{packages}/_muster_fork.py"):
            __import__("_muster_fork")
    sys.path[:0] = search_path(request)
    sys.executable = request["python"]
    for folder in filter(has_hooks, search_path(request)):
        __import__(HOOKS).start_observers(folder, frozen)
    modules: dict[str, Any] = sys.modules
    if "multiprocessing.process" in modules:
        modules["multiprocessing.process"].ORIGINAL_DIR = os.getcwd()
        modules["multiprocessing.process"].current_process().authkey = os.urandom(32)
    if "multiprocessing.spawn" in modules:
        modules["multiprocessing.spawn"].set_executable(sys.executable)
    if packages and "sysconfig" in modules:
        importlib.reload(modules["sysconfig"])
    if "tempfile" in modules:
        modules["tempfile"].tempdir = None
    # The fork reseeds only Python's own generator.
    if "numpy.random" in modules:
        modules["numpy.random"].seed()
    if "torch" in modules:
        modules["torch"].default_generator.seed()


def replace_main_module() -> None:
    """Creates the program's `__main__`. This precedes the imports, which may keep a reference."""
    main = sys.modules["__main__"] = types.ModuleType("__main__")
    if "__mp_main__" in sys.modules:
        sys.modules["__mp_main__"] = main
    vars(main).update(__builtins__=builtins, __annotations__={})


def argv_of(arguments: list[str]) -> list[str]:
    return [arguments[0], *arguments[2:]] if arguments[0] in ("-c", "-m") else arguments


def run(arguments: list[str]) -> None:
    """Does what `python ARGUMENT...` does."""
    main = sys.modules["__main__"]
    vars(sys)["orig_argv"] = [sys.executable, *arguments]
    first = arguments[0]
    sys.argv[:] = argv_of(arguments)
    try:
        if first == "-m":
            vars(runpy)["_run_module_as_main"](arguments[1])
        elif first == "-c":
            exec(compile(arguments[1], "<string>", "exec", dont_inherit=True), vars(main))
        else:
            path = os.path.join(os.getcwd(), first)
            loader = importlib.machinery.SourceFileLoader("__main__", path)
            vars(main).update(__file__=path, __cached__=None, __loader__=loader)
            exec(compile(loader.get_data(path), path, "exec", dont_inherit=True), vars(main))
    except Exception as error:
        # Omit the server's frames from the traceback.
        frames = error.__traceback__.tb_next if error.__traceback__ else None
        sys.excepthook(type(error), error.with_traceback(frames), frames)
        sys.exit(1)


def check_errno(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
