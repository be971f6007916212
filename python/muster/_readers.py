"""Tells from its source whether a program only reads checkpoints, as an evaluation does.

`init` has to know this before the program does anything: an evaluation needs the checkpoint of the
training before it, which a second training must not get. In doubt, a program counts as a training.
Either mistake is caught later, when a reader trains or a training exits without a step.
"""

from __future__ import annotations

import ast
import sys
import traceback
from collections.abc import Iterator
from pathlib import Path
from types import CodeType, FunctionType, ModuleType

_PACKAGE = "muster"
_READING_NAMES = {"init", "Checkpoint", "Error", "pin", "unpin"}
_MAIN_GUARD = "__name__ == '__main__'"


def is_reader() -> bool:
    """Whether this program uses nothing of the package with which it could train."""
    script = getattr(sys.modules["__main__"], "__file__", None)
    if script is None or any(map(_is_training_name, list(sys.modules))):
        return False

    frames = [frame for frame, _ in traceback.walk_stack(sys._getframe())]
    callers = [frame.f_code for frame in frames if frame.f_globals.get("__package__") != _PACKAGE]
    try:
        return not _can_train(Path(script).resolve(), callers)
    except (OSError, SyntaxError, ValueError, RecursionError):
        return False


def _can_train(script: Path, callers: list[CodeType]) -> bool:
    trees = _parse_with_imports(script)
    # Who calls the code of a library is not known, so all of it counts.
    users = {Path(callers[0].co_filename).resolve(), *_loaded_users()}
    complete = {script, *(users - trees.keys())}
    for path in complete - trees.keys():
        trees[path] = ast.parse(path.read_bytes())

    # An evaluation often imports its model from the script of the training. Of such a file, only
    # the definitions count that other code mentions.
    running = {code.co_name for code in callers}
    pending: list[ast.stmt] = []
    unused: dict[str, list[ast.stmt]] = {}
    for path, tree in trees.items():
        for statement in tree.body:
            if path in complete:
                pending.append(statement)
            elif (name := _defined_name(statement)) and name not in running:
                unused.setdefault(name, []).append(statement)
            elif isinstance(statement, ast.If) and ast.unparse(statement.test) == _MAIN_GUARD:
                pending.extend(statement.orelse)
            else:
                pending.append(statement)

    reached: list[ast.AST] = []
    while pending:
        for node in ast.walk(pending.pop()):
            reached.append(node)
            # These are its identifiers, and the text of a constant, as for `getattr`.
            for _, value in ast.iter_fields(node):
                if isinstance(value, str):
                    pending.extend(unused.pop(value, []))
    return _uses_training_names(reached)


def _defined_name(statement: ast.stmt) -> str | None:
    # A decorator may register a definition, which is then called without its name.
    if isinstance(statement, (ast.FunctionDef, ast.ClassDef)) and not statement.decorator_list:
        return statement.name
    return None


def _uses_training_names(nodes: list[ast.AST]) -> bool:
    aliases = {_PACKAGE}
    reads = set()
    for node in nodes:
        if any(map(_is_training_name, _imported_names(node))):
            return True
        if isinstance(node, ast.alias) and node.name == _PACKAGE and node.asname:
            aliases.add(node.asname)
        if isinstance(node, ast.Attribute) and node.attr in _READING_NAMES:
            reads.add(node.value)

    uses = {node for node in nodes if isinstance(node, ast.Name) and node.id in aliases}
    return not uses <= reads


def _is_training_name(qualified: str) -> bool:
    """Whether it names something like `muster.step` or `muster.lightning`."""
    package, _, name = qualified.partition(".")
    is_public = package == _PACKAGE and name != "" and not name.startswith("_")
    return is_public and name not in _READING_NAMES


def _imported_names(node: ast.AST) -> list[str]:
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    if isinstance(node, ast.ImportFrom):
        prefix = f"{node.module}." if node.module else ""
        return [prefix + alias.name for alias in node.names]
    return []


def _parse_with_imports(script: Path) -> dict[Path, ast.Module]:
    """Parses a script and the files of its project that it imports, now or later."""
    trees = {}
    pending = [script]
    while pending:
        path = pending.pop()
        if path not in trees:
            trees[path] = ast.parse(path.read_bytes())
            for node in ast.walk(trees[path]):
                roots = [script.parent, Path(sys.path[0])]
                if isinstance(node, ast.ImportFrom) and node.level:
                    roots = [path.parent.joinpath(*[".."] * (node.level - 1))]
                for name in _imported_names(node):
                    pending.extend(_files_of(name, roots))
    return trees


def _files_of(name: str, roots: list[Path]) -> Iterator[Path]:
    parts = name.split(".")
    if parts[0] == _PACKAGE:
        return
    for root in roots:
        for length in range(1, len(parts) + 1):
            stem = root.joinpath(*parts[:length])
            files = [stem.with_suffix(".py"), stem / "__init__.py"]
            yield from (file.resolve() for file in files if file.is_file())


def _loaded_users() -> set[Path]:
    """Returns the files of the loaded modules that have imported something of the package."""
    files = set()
    for module in list(sys.modules.values()):
        # Lazy modules are of other types, and a look at them would load them.
        if type(module) is ModuleType and not _is_of_package(module):
            members = dict(vars(module))
            if members.get("__file__") and any(map(_is_of_package, members.values())):
                files.add(Path(members["__file__"]).resolve())
    return files


def _is_of_package(value: object) -> bool:
    name = None
    if type(value) is ModuleType:
        name = vars(value).get("__name__")
    elif issubclass(type(value), (FunctionType, type)):
        name = getattr(value, "__module__", None)
    return isinstance(name, str) and name.partition(".")[0] == _PACKAGE
