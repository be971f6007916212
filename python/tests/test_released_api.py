"""Compares the module with the names and signatures of the last release, by its source text."""

import ast

import pytest
from test_reference import ROOT, find, parse

from muster import _CLIENT_NAMES as CLIENT_NAMES

RELEASED = (ROOT / "tests/released/0.7/python-api.txt").read_text(encoding="utf-8")
# Stands for the default of a parameter that has none.
REQUIRED = object()


def released_definitions():
    """Yields the module of each public name, and its definition without bodies."""
    for block in RELEASED.replace("\n    ", "\t").splitlines():
        head, *members = block.split("\t")
        keyword, _, rest = head.partition(" ")
        path, _, arguments = rest.partition("(")
        *modules, name = path.split(".")[1:]
        members = [f"{it}: ..." if it.startswith("def ") else it for it in members]
        source = "\n    ".join([f"{keyword} {name}({arguments}:", *members, "..."])
        yield pytest.param(
            modules[0] if modules else "__init__", ast.parse(source).body[0], id=path
        )


def parameters(tree, function):
    """Returns the positional and the keyword-only parameters, with their defaults."""

    def describe(argument, default):
        if isinstance(default, ast.Name):
            _, default = find(tree, default.id)
        return argument.arg, REQUIRED if default is None else ast.literal_eval(default)

    arguments = function.args
    defaults = [None] * (len(arguments.args) - len(arguments.defaults)) + arguments.defaults
    keywords = map(describe, arguments.kwonlyargs, arguments.kw_defaults)
    return list(map(describe, arguments.args, defaults)), set(keywords)


def assert_accepts_released_calls(tree, current, released):
    positional, keywords = parameters(tree, current)
    released_positional, released_keywords = parameters(tree, released)
    assert positional[: len(released_positional)] == released_positional
    assert keywords >= released_keywords
    added = [*positional[len(released_positional) :], *(keywords - released_keywords)]
    assert [name for name, default in added if default is REQUIRED] == []


@pytest.mark.parametrize(("module", "released"), list(released_definitions()))
def test_a_released_name_keeps_its_members_parameters_and_defaults(module, released):
    package = parse(module)
    # The package imports the client only when one of its names is used.
    if module == "__init__" and released.name in CLIENT_NAMES:
        package = parse("client")
    tree, current = find(package, released.name)
    if isinstance(released, ast.FunctionDef):
        assert_accepts_released_calls(tree, current, released)
        return

    assert list(map(ast.unparse, current.bases)) == [
        ast.unparse(base) for base in released.bases if ast.unparse(base) != "object"
    ]
    methods = {it.name: it for it in current.body if isinstance(it, ast.FunctionDef)}
    names = {getattr(it, "attr", getattr(it, "id", None)) for it in ast.walk(current)}
    for member in released.body:
        if isinstance(member, ast.FunctionDef):
            assert_accepts_released_calls(tree, methods[member.name], member)
        elif isinstance(member, ast.AnnAssign):
            assert member.target.id in names | set(methods)
