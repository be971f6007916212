"""Compiles the pipeline of a Python file: `python3 -c THIS FILE OUTPUT [FUNCTION]`."""

import ast
import contextlib
import importlib
import importlib.util
import os
import sys
import traceback
from typing import Any

EXIT_NO_SDK = 99
# Names that only Kubeflow Pipelines 1 has, and what replaces them.
REPLACEMENTS = {
    "ContainerOp": "@dsl.container_component",
    "create_component_from_func": "@dsl.component",
    "func_to_container_op": "@dsl.component",
    "VolumeOp": "kubernetes.CreatePVC",
    "PipelineVolume": "kubernetes.mount_pvc",
    "add_pvolumes": "kubernetes.mount_pvc",
    "onprem": "kubernetes.mount_pvc",
    "add_env_variable": "set_env_variable",
    "execution_options": "set_caching_options",
    "ResourceOp": "a step with the pod annotation muster.dev/api-access",
    "kfp.v2": "kfp, and call components with keyword arguments",
}

file, output, *wanted = sys.argv[1:]
sys.argv[:] = [file]
# A folder named `kfp` in the current directory must not hide the SDK.
if "" in sys.path:
    sys.path.remove("")
try:
    sdk_compiler: Any = importlib.import_module("kfp.compiler").Compiler
    base_component: Any = importlib.import_module("kfp.dsl.base_component").BaseComponent
    graph_component: Any = importlib.import_module("kfp.dsl.graph_component").GraphComponent
except ImportError:
    sys.exit(EXIT_NO_SDK)
sdk_compile = sdk_compiler.compile
# The calls of the compiler that the file makes itself: the pipeline and the further arguments.
calls: list[tuple[Any, tuple[Any, ...], dict[str, Any]]] = []


def record_call(self: Any, pipeline_func: Any, package_path: str, *rest: Any, **named: Any) -> None:
    calls.append((pipeline_func, rest, named))
    sdk_compile(self, pipeline_func, package_path, *rest, **named)


def load() -> dict[str, Any]:
    """Imports the file, so that a block for `__main__` does not run, and returns its components."""
    name = os.path.splitext(os.path.basename(file))[0]
    name = f"_{name}" if name in sys.modules or name == "__main__" else name
    spec = importlib.util.spec_from_file_location(name, os.path.abspath(file))
    assert spec and spec.loader
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    sys.path.insert(0, os.path.dirname(os.path.abspath(file)))
    # The project's root comes last, so that its folders hide no installed package.
    sys.path.append(os.getcwd())
    sys.dont_write_bytecode = True
    spec.loader.exec_module(module)
    return {name: item for name, item in vars(module).items() if isinstance(item, base_component)}


def choose(components: dict[str, Any]) -> Any:
    """Returns the function that was named, the one that the file compiles, or the outermost."""
    if wanted:
        if wanted[0] not in components:
            sys.exit(f"{file} has no {wanted[0]}; it has {', '.join(components) or 'no pipeline'}")
        return components[wanted[0]]
    if len(calls) == 1:
        return calls[0][0]
    pipelines = {name: it for name, it in components.items() if isinstance(it, graph_component)}
    used = {name for it in pipelines.values() for name in it.pipeline_spec.components}
    outermost = {name: it for name, it in pipelines.items() if f"comp-{it.name}" not in used}
    candidates = outermost or pipelines or components
    if not candidates:
        sys.exit(f"{file} has no function with @dsl.pipeline or @dsl.component")
    if len(candidates) > 1:
        sys.exit(f"{file} has several pipelines; choose with --function: {', '.join(candidates)}")
    return next(iter(candidates.values()))


def names_in(node: ast.AST) -> list[str]:
    """Returns the dotted names that a node imports or uses."""
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    if isinstance(node, ast.ImportFrom):
        return [f"{node.module}.{alias.name}" for alias in node.names]
    if isinstance(node, ast.Attribute):
        return [f"{node.value.id}.{node.attr}" if isinstance(node.value, ast.Name) else node.attr]
    return [node.id] if isinstance(node, ast.Name) else []


def explain_version_1() -> None:
    """Lists all uses of Kubeflow Pipelines 1 in the file; a traceback shows only the first."""
    uses: set[tuple[int, str]] = set()
    # The traceback already explains a file that cannot be parsed.
    with contextlib.suppress(OSError, SyntaxError, ValueError), open(file, "rb") as source:
        for node in ast.walk(ast.parse(source.read())):
            if not isinstance(node, (ast.stmt, ast.expr)):
                continue
            for name in names_in(node):
                uses.update((node.lineno, old) for old in REPLACEMENTS if f".{old}." in f".{name}.")

    if uses:
        print(f"{file} uses Kubeflow Pipelines 1 (KFP 1); port it to kfp 2:", file=sys.stderr)
    for line, name in sorted(uses):
        print(f"  line {line}: replace {name} with {REPLACEMENTS[name]}", file=sys.stderr)


sdk_compiler.compile = record_call
try:
    pipeline = choose(load())
    _, rest, named = next((call for call in calls if call[0] is pipeline), (None, (), {}))
    sdk_compile(sdk_compiler(), pipeline, output, *rest, **named)
except Exception as error:
    frames = error.__traceback__
    while frames and frames.tb_frame.f_code.co_filename.startswith("<"):
        frames = frames.tb_next
    traceback.print_exception(type(error), error, frames)
    explain_version_1()
    sys.exit(1)
