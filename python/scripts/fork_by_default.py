"""Makes `fork` the default start method of `multiprocessing`, as it was before Python 3.14.

A layer imports this file as `_muster_fork` if its Python is newer than that of the job's image. A
program can still choose another method, and one that does not use `multiprocessing` never loads it.
"""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

CONTEXT = "multiprocessing.context"


def use_fork(module: "Any") -> None:
    # `set_start_method` would make the program's own call of it fail.
    module._default_context._default_context = module._concrete_contexts["fork"]


class Finder:
    """Changes the default as soon as the module that holds it has been imported."""

    def find_spec(self, name: str, path: "Any" = None, target: "Any" = None) -> "Any":
        if name != CONTEXT:
            return None
        spec = sys.modules["_frozen_importlib_external"].PathFinder.find_spec(name, path)
        if spec is None:
            return None
        execute = spec.loader.exec_module

        def execute_and_change(module: "Any") -> None:
            execute(module)
            use_fork(module)

        spec.loader.exec_module = execute_and_change
        return spec


if CONTEXT in sys.modules:
    use_fork(sys.modules[CONTEXT])
else:
    sys.meta_path.insert(0, Finder())
