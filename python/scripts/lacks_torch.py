"""Prints whether the command in the arguments imports a torch that this interpreter lacks.

Nothing of the program is run. Only unconditional imports count, also in the project's own modules,
because a program that can do without torch must keep its environment.
"""

from __future__ import annotations

import ast
import sys
from importlib.util import find_spec
from pathlib import Path


class Project:
    """The modules below one folder."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.seen: set[Path] = set()

    def module_needs_torch(self, name: str, package: Path | None = None) -> bool:
        parts = name.split(".")
        if package is None and parts[0] in ("torch", "torchvision"):
            return True

        path = package or self.root
        for part in filter(None, parts):
            path /= part
            if any(map(self.file_needs_torch, [path / "__init__.py", path.with_suffix(".py")])):
                return True
        return False

    def file_needs_torch(self, path: Path, *, is_main: bool = False) -> bool:
        if path in self.seen or not path.is_file():
            return False
        self.seen.add(path)
        return self.source_needs_torch(path.read_bytes(), path, is_main=is_main)

    def source_needs_torch(self, source: str | bytes, path: Path, *, is_main: bool) -> bool:
        statements = ast.parse(source).body
        functions = {node.name: node for node in statements if isinstance(node, ast.FunctionDef)}
        while statements:
            node = statements.pop()
            if self.import_needs_torch(node, path):
                return True

            if isinstance(node, ast.If):
                if is_main and ast.unparse(node.test) == "__name__ == '__main__'":
                    statements += node.body
            elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Call):
                called = functions.pop(ast.unparse(node.value.func), None)
                statements += called.body if called else []
        return False

    def import_needs_torch(self, node: ast.stmt, path: Path) -> bool:
        if isinstance(node, ast.Import):
            return any(self.module_needs_torch(alias.name) for alias in node.names)
        if isinstance(node, ast.ImportFrom):
            package = path.parents[node.level - 1] if node.level else None
            names = (f"{node.module or ''}.{alias.name}" for alias in node.names)
            return any(self.module_needs_torch(name, package) for name in names)
        return False


def needs_torch(command: list[str]) -> bool:
    program = Path(command[0]).name
    if not program.startswith("python"):
        return program == "torchrun"

    project = Project(Path.cwd())
    for option, word in zip(command, command[1:]):
        if option == "-c":
            return project.source_needs_torch(word, project.root / "-c", is_main=True)
        if option == "-m":
            path = project.root.joinpath(*word.split("."))
            main = path / "__main__.py" if path.is_dir() else path.with_suffix(".py")
            return project.file_needs_torch(main, is_main=True) or project.module_needs_torch(word)
        if Path(word).is_file():
            script = Path(word).resolve()
            return Project(script.parent).file_needs_torch(script, is_main=True)
    return False


if __name__ == "__main__":
    print(find_spec("torch") is None and needs_torch(sys.argv[1:]))
