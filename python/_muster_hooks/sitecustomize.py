"""Runs before the program in every Python of a replica for which any hook is switched on.

The shim installs a copy of this file beside the package, where Python finds it.
"""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType


def _running_folders() -> "list[str]":
    """Returns the folder of each `sitecustomize` that is running, beginning with this one."""
    system = sys.modules["os"]
    folders = []
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        folder, _, name = frame.f_code.co_filename.rpartition("/sitecustomize")
        if frame.f_code.co_name == "<module>" and name in (".py", "/__init__.py"):
            folders.append(system.path.abspath(folder))
        frame = frame.f_back
    return folders


def _run_hidden_module() -> bool:
    """Runs the `sitecustomize` that this file hides, and returns whether there is one."""
    finder = sys.modules["_frozen_importlib_external"].PathFinder
    running = _running_folders()
    spec = finder.find_spec(__name__, [folder for folder in sys.path if folder not in running])
    if spec is None:
        return False

    module = sys.modules["_frozen_importlib"].module_from_spec(spec)
    sys.modules[__name__] = module
    spec.loader.exec_module(module)
    return True


def _start() -> None:
    own_folder, *callers = _running_folders()
    if own_folder in callers:
        # The hidden module looks for the one that it hides, and has found this file.
        _run_hidden_module()
        return

    has_hidden_module = False

    def finish_startup() -> None:
        nonlocal has_hidden_module
        has_hidden_module = _run_hidden_module()

    earlier_modules = set(sys.modules)
    system = sys.modules["os"]
    folder = system.path.dirname(__file__)
    standbys = f"{folder}/standbys"
    try:
        hooks = __import__("_muster_hooks")
        hooks.start_observers(folder)
        start = hooks.load_start(folder)
    except BaseException:
        # This Python may be too old. A standby must never run its program unasked.
        if system.path.exists(f"{standbys}/{system.getpid()}.plan"):
            system._exit(1)
        for name in set(sys.modules) - earlier_modules:
            del sys.modules[name]
        finish_startup()
    else:
        start(earlier_modules, finish_startup)

    if not has_hidden_module:
        # Python then behaves as if this file did not exist.
        raise ImportError(name=__name__)


_start()
