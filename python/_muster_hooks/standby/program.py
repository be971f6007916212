"""Reads a program's sources, without running them, to find what a standby may import for it."""

from __future__ import annotations

import ast
import importlib.util
import os
import sys
import sysconfig
from dataclasses import dataclass
from typing import NamedTuple

from .. import FOLDER as MUSTER_FOLDER

# Interpreter options that change neither the search path nor what runs before the program.
OPTIONS_WITHOUT_VALUE = ("-u", "-B", "-O", "-OO")
OPTIONS_WITH_VALUE = ("-W", "-X")
# A replica's layer adds the packages of its environment to the search path.
PACKAGE_FOLDERS = [path for path in sys.path if path.endswith(("site-packages", "dist-packages"))]
INSTALL_FOLDERS = tuple(
    os.path.join(folder, "")
    # Extension modules of the standard library are in a subfolder.
    for folder in [*PACKAGE_FOLDERS, MUSTER_FOLDER, sysconfig.get_path("stdlib")]
)


class UnsupportedCall(Exception):
    """Python is called in a way that a standby does not serve."""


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


class Program:
    """The program that `python ARGUMENT...` runs in this directory."""

    def __init__(self, arguments: list[str]) -> None:
        first, *rest = without_options(arguments)
        self.name = rest[0] if first == "-m" else first
        # The file that runs as `__main__`, and how many imports precede it.
        self.script = ""
        self.imports_before_script = 0
        self.files_read: list[str] = []
        if first == "-m":
            folder = os.getcwd()
        elif first == "-c":
            self.name = "the command"
            folder = ""
        else:
            self.script = os.path.join(os.getcwd(), first)
            folder = os.path.dirname(os.path.realpath(first))

        # Python puts this folder at the front of `sys.path` just before it runs the program.
        self.own_folders = [] if getattr(sys.flags, "safe_path", False) else [folder]
        python_path = os.environ.get("PYTHONPATH", "").split(":")
        searched = self.own_folders + [os.path.abspath(part) for part in python_path]
        self._folders = [folder for folder in searched if folder != MUSTER_FOLDER]

        if first == "-c":
            self._main = summarize(os.fsencode(rest[0]), "")
        elif first != "-m":
            self._main = self._read(Source(self.script, ""))
        elif (sources := self._sources(Import(rest[0], ("__main__",)))) is not None:
            self.script = sources[-1].path if sources else ""
            self._main = Summary([Import(rest[0], ("__main__",))], True)
        else:
            # Importing an installed module that is meant to run as `__main__` would run it twice.
            parent = rest[0].rpartition(".")[0]
            self._main = Summary([Import(parent)] if parent else [], True)

    def leading_imports(self) -> list[Import]:
        """Returns the installed modules that the program imports before it does anything else."""
        found: list[Import] = []
        if self._follow(self._main, found, set()):
            raise UnsupportedCall(f"{self.name} does all its work in an import")
        return found

    def _follow(self, summary: Summary, found: list[Import], seen: set[Source]) -> bool:
        """Appends a file's leading imports to `found`. Returns whether later imports may follow."""
        for statement in summary.leading_imports:
            sources = self._sources(statement)
            if sources is None:
                found.append(statement)
            elif not sources:
                return False
            for source in sources or []:
                if source not in seen:
                    seen.add(source)
                    if source.path == self.script:
                        self.imports_before_script = len(found)
                    if not self._follow(self._read(source), found, seen):
                        return False
        return not summary.has_effects

    def _sources(self, statement: Import) -> list[Source] | None:
        """Returns the program's files that an import runs, or None for an installed module."""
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
                if os.path.isfile(path):
                    return Source(path, ".".join(package))
        return None

    def _read(self, source: Source) -> Summary:
        self.files_read.append(source.path)
        with open(source.path, "rb") as file:
            return summarize(file.read(), source.package)


def without_options(arguments: list[str]) -> list[str]:
    """Returns the arguments from the one that names the program."""
    first = arguments[0] if arguments else "-"
    if first in OPTIONS_WITH_VALUE:
        return without_options(arguments[2:])
    if first in OPTIONS_WITHOUT_VALUE or first.startswith(OPTIONS_WITH_VALUE):
        return without_options(arguments[1:])
    if first.startswith("-") and (first not in ("-m", "-c") or len(arguments) == 1):
        raise UnsupportedCall(f"Python is called with the option `{first}`")
    return arguments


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


def summarize(text: bytes, package: str) -> Summary:
    try:
        tree = ast.parse(text)
    except (SyntaxError, ValueError, RecursionError):
        return Summary([], True)
    leading: list[Import] = []
    has_effects = False
    for statement in tree.body:
        imports = imports_of(statement, package)
        if not imports and not is_inert(statement):
            has_effects = True
            break
        leading += imports
    return Summary(leading, has_effects)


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
