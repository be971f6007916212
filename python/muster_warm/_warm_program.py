"""Reads a program's sources, without running them, to find what a standby may import for it."""

from __future__ import annotations

import ast
import functools
import importlib.util
import os
import site
import sys
import sysconfig
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

from _warm_process import search_path

MAX_SOURCES = 500
# Stands for a variable whose name is computed at run time.
ANY_VARIABLE = "*"
INSTALL_FOLDERS = tuple(
    os.path.join(folder, "")
    for folder in [*site.getsitepackages(), site.getusersitepackages()]
    # Extension modules of the standard library are in a subfolder.
    + [sysconfig.get_path("stdlib")]
)


class Import(NamedTuple):
    """`import module`, or `from module import members`."""

    module: str
    members: tuple[str, ...] = ()


class Source(NamedTuple):
    """A file of the program itself, as opposed to one of an installed package."""

    path: str
    package: str


@dataclass(frozen=True)
class Summary:
    """What a source file does."""

    leading_imports: list[Import]
    # Whether something that could affect later imports follows them.
    has_effects: bool
    all_imports: list[Import]
    variables_written: set[str]


class Program:
    """The program that a request runs, as its process sees the file system."""

    def __init__(self, request: Any) -> None:
        self._root = f"/proc/{request['pid']}/root"
        self._folders = [os.path.join(request["directory"], part) for part in search_path(request)]
        first, *rest = request["arguments"]
        if first == "-m":
            main = Import(rest[0], ("__main__",))
            self._main = Summary([main], True, [main], set())
        elif first == "-c":
            self._main = summarize(rest[0].encode(), "")
        else:
            self._main = self._read(Source(os.path.join(request["directory"], first), ""))
        # Importing an installed module that is meant to run as `__main__` could run it twice.
        if first == "-m" and self._sources(main) is None:
            parent = rest[0].rpartition(".")[0]
            self._main = Summary([Import(parent)] if parent else [], True, [], {ANY_VARIABLE})

    def leading_imports(self) -> list[Import]:
        """Returns the installed modules that the program imports before it does anything else."""
        found: list[Import] = []
        self._follow(self._main, found, set())
        return found

    def variables_written(self) -> set[str]:
        """Returns the environment variables that any of the program's own sources changes."""
        written: set[str] = set()
        seen: set[Source] = set()
        pending = [self._main]
        while pending:
            summary = pending.pop()
            written |= summary.variables_written
            for statement in summary.all_imports:
                sources = set(self._sources(statement) or []) - seen
                seen |= sources
                if len(seen) > MAX_SOURCES:
                    return {ANY_VARIABLE}
                pending += map(self._read, sources)
        return written

    def _follow(self, summary: Summary, found: list[Import], seen: set[Source]) -> bool:
        """Appends a file's leading imports to `found`. Returns whether later imports may follow."""
        for statement in summary.leading_imports:
            sources = self._sources(statement)
            if sources is None:
                found.append(statement)
            elif not sources and not is_muster(statement):
                return False
            for source in sources or []:
                if source not in seen:
                    seen.add(source)
                    if not self._follow(self._read(source), found, seen):
                        return False
        return not summary.has_effects

    def _sources(self, statement: Import) -> list[Source] | None:
        """Returns the program's files that an import runs, or None for an installed module."""
        if is_muster(statement):
            return []
        parts = statement.module.split(".")
        folders = self._folders
        if not self._find(folders, parts[:1]) and (locations := installed_locations(parts[0])):
            if all(path.startswith(INSTALL_FOLDERS) for path in locations):
                return None
            # An editable install is part of the program.
            folders = [os.path.dirname(path) for path in locations]
        names = [parts[:length] for length in range(1, len(parts) + 1)]
        names += [[*parts, member] for member in statement.members]
        return [source for name in names if (source := self._find(folders, name))]

    def _find(self, folders: list[str], name: list[str]) -> Source | None:
        for folder in folders:
            stem = os.path.join(folder, *name)
            for path, package in [(f"{stem}/__init__.py", name), (f"{stem}.py", name[:-1])]:
                if os.path.isfile(self._root + path):
                    return Source(path, ".".join(package))
        return None

    def _read(self, source: Source) -> Summary:
        with open(self._root + source.path, "rb") as file:
            return summarize(file.read(), source.package)


def is_muster(statement: Import) -> bool:
    """Each replica has its own copy of this module, and importing it affects no other import."""
    return statement.module.partition(".")[0] == "muster"


def installed_locations(name: str) -> list[str]:
    """Returns the file or folders from which this interpreter would load a top-level module."""
    spec = importlib.util.find_spec(name) if name not in ("", "__main__") else None
    if spec is None:
        return []
    if name in sys.builtin_module_names or spec.origin == "frozen":
        return [INSTALL_FOLDERS[-1]]
    return list(spec.submodule_search_locations or [str(spec.origin)])


def is_third_party(statement: Import) -> bool:
    locations = installed_locations(statement.module.partition(".")[0])
    return any(path.startswith(INSTALL_FOLDERS[:-1]) for path in locations)


@functools.lru_cache(maxsize=2 * MAX_SOURCES)
def summarize(text: bytes, package: str) -> Summary:
    try:
        tree = ast.parse(text)
    except (SyntaxError, ValueError, RecursionError):
        return Summary([], True, [], set())
    leading: list[Import] = []
    has_effects = False
    for statement in tree.body:
        imports = imports_of(statement, package)
        if not imports and not is_inert(statement):
            has_effects = True
            break
        leading += imports
    nodes = list(ast.walk(tree))
    all_imports = [found for node in nodes for found in imports_of(node, package)]
    written = {name for node in nodes for name in variables_written_by(node)}
    return Summary(leading, has_effects, all_imports, written)


def imports_of(node: ast.AST, package: str) -> list[Import]:
    if isinstance(node, ast.Import):
        return [Import(alias.name) for alias in node.names]
    if isinstance(node, ast.ImportFrom):
        base = package.rsplit(".", node.level - 1)[0] if node.level else ""
        module = ".".join(filter(None, [base, node.module]))
        return [Import(module, tuple(alias.name for alias in node.names))]
    return []


def is_inert(statement: ast.stmt) -> bool:
    """Whether a statement only binds a name, like a constant or a plain function."""
    evaluated: list[ast.AST]
    if isinstance(statement, ast.FunctionDef) and not statement.decorator_list:
        evaluated = [statement.args]
    elif isinstance(statement, ast.Expr):
        evaluated = [statement.value]
    elif isinstance(statement, ast.Assign):
        if not all(isinstance(target, ast.Name) for target in statement.targets):
            return False
        evaluated = [statement.value]
    else:
        return False
    return not any(isinstance(node, ast.Call) for root in evaluated for node in ast.walk(root))


def variables_written_by(node: ast.AST) -> Iterator[str]:
    if isinstance(node, ast.Subscript):
        if last_name(node.value) == "environ" and not isinstance(node.ctx, ast.Load):
            yield variable_name(node.slice)
    elif isinstance(node, ast.AugAssign) and last_name(node.target) == "environ":
        yield ANY_VARIABLE
    elif isinstance(node, ast.Call):
        function = last_name(node.func)
        is_method = isinstance(node.func, ast.Attribute) and last_name(node.func.value) == "environ"
        if function in ("putenv", "unsetenv") or (is_method and function in ("setdefault", "pop")):
            yield variable_name(node.args[0]) if node.args else ANY_VARIABLE
        elif function == "load_dotenv" or (is_method and function in ("update", "clear")):
            yield ANY_VARIABLE


def last_name(node: ast.AST) -> str:
    """Returns `b` for both `b` and `a.b`."""
    return str(getattr(node, "attr", None) or getattr(node, "id", ""))


def variable_name(node: ast.AST) -> str:
    return str(node.value) if isinstance(node, ast.Constant) else ANY_VARIABLE
