"""Generates docs/reference/python.md from the source text, so that no framework is imported."""

import ast
import os
import re
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = ROOT / "python/muster"
PAGE = ROOT / "docs/reference/python.md"
REGENERATE = "UPDATE_DOCS=1 target/python-tools/bin/pytest python/tests/test_reference.py"
HEADER = f"""# Python module

<!-- Generated: {REGENERATE} -->

This page lists the public functions and classes of the module `muster`, and of its callbacks for
training frameworks. The [guide to checkpoints](../guides/checkpoints.md) shows them in use, and
[checkpoints](training/checkpoints.md) has the rules. The client has
[its own guide](../guides/python.md)."""
MAX_SIGNATURE_COLUMNS = 88
SECTIONS = {"Args:": "Arguments", "Returns:": "Returns", "Raises:": "Raises"}


def parse(module):
    return ast.parse((PACKAGE / f"{module}.py").read_text(encoding="utf-8"))


def constant(tree, name):
    for node in tree.body:
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == name:
            return node.value
    return None


def find(tree, name):
    """Returns the module that defines a name, and the definition."""
    for node in tree.body:
        if isinstance(node, (ast.ClassDef, ast.FunctionDef)) and node.name == name:
            return tree, node
        if isinstance(node, ast.ImportFrom) and name in [alias.name for alias in node.names]:
            return find(parse(node.module or "__init__"), name)
    value = constant(tree, name)
    assert value is not None, f"{name} is not defined"
    return tree, value


def signature(tree, name, function):
    arguments = function.args
    positional = [argument for argument in arguments.args if argument.arg != "self"]
    defaults = [None] * (len(positional) - len(arguments.defaults)) + arguments.defaults

    def describe(argument, default):
        if default is None:
            return ast.unparse(argument)
        if isinstance(default, ast.Name):
            _, default = find(tree, default.id)
        return f"{ast.unparse(argument)} = {ast.unparse(default)}".replace("'", '"')

    parts = list(map(describe, positional, defaults))
    if arguments.vararg:
        parts.append(f"*{ast.unparse(arguments.vararg)}")
    elif arguments.kwonlyargs:
        parts.append("*")
    parts.extend(map(describe, arguments.kwonlyargs, arguments.kw_defaults))
    if arguments.kwarg:
        parts.append(f"**{ast.unparse(arguments.kwarg)}")

    result = "" if function.name == "__init__" else f" -> {ast.unparse(function.returns)}"
    if "contextmanager" in map(ast.unparse, function.decorator_list):
        result = result.replace("Iterator", "ContextManager")
    text = f"{name}({', '.join(parts)}){result}"
    if len(text) > MAX_SIGNATURE_COLUMNS:
        lines = "".join(f"    {part},\n" for part in parts)
        text = f"{name}(\n{lines}){result}"
    return code(re.sub(r"\b_Function\b", "Function", text))


def code(text):
    language = "sh" if text.startswith("torchrun") else "python"
    return f"```{language}\n{text}\n```"


def is_python(text):
    try:
        ast.parse(text)
    except SyntaxError:
        return False
    return True


def description(node):
    """Returns the paragraphs of a docstring as Markdown."""
    docstring = ast.get_docstring(node)
    assert docstring, f"{getattr(node, 'name', 'a module')} is public, and needs a docstring"
    blocks = []
    for paragraph in docstring.split("\n\n"):
        first, _, rest = paragraph.partition("\n")
        if first in SECTIONS:
            entries = re.split(r"\n(?! )", textwrap.dedent(rest))
            text = "\n".join(" ".join(entry.split()) for entry in entries)
            if first != "Returns:":
                text = re.sub(r"(?m)^([*\w]+): ", r"- `\1`: ", text)
            blocks += [f"**{SECTIONS[first]}**", text]
        elif paragraph.startswith(" ") or is_python(paragraph):
            blocks.append(code(textwrap.dedent(paragraph)))
        else:
            blocks.append(paragraph)
    return blocks


def attributes(constructor):
    """Returns list items for the public attributes that have a docstring."""
    items = []
    for statement, following in zip(constructor.body, constructor.body[1:]):
        has_text = isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant)
        if isinstance(statement, ast.Assign) and has_text:
            name = ast.unparse(statement.targets[0]).removeprefix("self.")
            if not name.startswith("_"):
                items.append(f"- `{name}`: {' '.join(following.value.value.split())}")
    return items


def class_section(tree, definition):
    """Leaves out methods without a docstring, which are the hooks that a framework calls."""
    methods = {node.name: node for node in definition.body if isinstance(node, ast.FunctionDef)}
    constructor = methods.get("__init__")
    blocks = []
    # Only the classes that users create describe their arguments.
    if constructor and "Args:" in (ast.get_docstring(definition) or ""):
        blocks.append(signature(tree, definition.name, constructor))
    blocks += description(definition)
    if definition.bases:
        bases = ", ".join(f"`{ast.unparse(base)}`" for base in definition.bases)
        blocks.append(f"A subclass of {bases}.")
    if constructor and (items := attributes(constructor)):
        blocks += ["**Attributes**", "\n".join(items)]

    for name, method in methods.items():
        if name.startswith("_") or not ast.get_docstring(method):
            continue
        blocks.append(f"#### {definition.name}.{name}")
        if "property" in map(ast.unparse, method.decorator_list):
            blocks.append(code(f"{name}: {ast.unparse(method.returns)}"))
        else:
            blocks.append(signature(tree, name, method))
        blocks += description(method)
    return blocks


def module_section(module):
    tree = parse(module)
    prefix = "muster" if module == "__init__" else f"muster.{module}"
    blocks = [f"## {prefix}", *description(tree)]

    exported = [find(tree, name) for name in ast.literal_eval(constant(tree, "__all__"))]
    # The module's own definitions come first, in the order of its source.
    exported.sort(key=lambda found: found[1].lineno if found[0] is tree else float("inf"))
    for home, definition in exported:
        blocks.append(f"### {prefix}.{definition.name}")
        if isinstance(definition, ast.ClassDef):
            blocks += class_section(home, definition)
        else:
            blocks += [signature(home, definition.name, definition), *description(definition)]
    return blocks


def render():
    blocks = [HEADER]
    for module in ["__init__", *sorted(file.stem for file in PACKAGE.glob("[!_]*.py"))]:
        blocks += module_section(module)
    return "\n\n".join(blocks) + "\n"


def test_the_page_is_up_to_date():
    expected = render()
    if "UPDATE_DOCS" in os.environ:
        PAGE.write_text(expected, encoding="utf-8")
    assert PAGE.read_text(encoding="utf-8") == expected, f"run: {REGENERATE}"
