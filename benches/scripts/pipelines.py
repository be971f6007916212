"""The pipelines of the benchmark.

pipelines.py compile    writes each to NAME.yaml
pipelines.py NAME       runs one with kfp.local, without a venv; prints the seconds last
"""

import sys
import time
from typing import Any

from kfp import compiler, dsl, kubernetes, local


def add(number: int) -> int:
    return number + 1


def nap(number: int) -> None:
    import time

    time.sleep(1)


@dsl.container_component
def nothing(number: int):  # type: ignore[no-untyped-def]  # The SDK would take a return type for an output.
    return dsl.ContainerSpec(image="busybox", command=["true"], args=[number])


def chain(installs: bool, warm: bool = False, length: int = 5) -> Any:
    step = dsl.component(add, base_image="python", install_kfp_package=installs)

    @dsl.pipeline
    def steps() -> None:
        number = 0
        for _ in range(length):
            task = step(number=number)
            if warm:
                kubernetes.add_pod_annotation(task, "muster.dev/warm", "kfp.dsl.executor_main")
            number = task.output

    return steps


def empty_chain(length: int) -> Any:
    @dsl.pipeline
    def steps() -> None:
        task = nothing(number=0)
        for number in range(1, length):
            task = nothing(number=number).after(task)

    return steps


def loop(step: Any, count: int) -> Any:
    @dsl.pipeline
    def wide(numbers: list[int] = list(range(count))) -> None:  # noqa: B006, B008
        with dsl.ParallelFor(numbers) as number:
            step(number=number)

    return wide


COMPILES = sys.argv[1] == "compile"
PIPELINES = {
    "chain": chain(installs=True),
    "long": chain(installs=True, length=25),
    "true5": empty_chain(5),
    "true25": empty_chain(25),
    "forked": chain(installs=True, warm=True),
    "bare": chain(installs=False),
    "naps": loop(dsl.component(nap, base_image="python", install_kfp_package=COMPILES), 8),
    "wide": loop(nothing, 1000),
}
if COMPILES:
    for name, pipeline in PIPELINES.items():
        compiler.Compiler().compile(pipeline, f"{name}.yaml")
else:
    local.init(runner=local.SubprocessRunner(use_venv=False))
    began = time.perf_counter()
    PIPELINES[sys.argv[1]]()
    # After a loop, kfp.local leaves a print() that indents.
    sys.stdout.write(f"\n{time.perf_counter() - began}\n")
