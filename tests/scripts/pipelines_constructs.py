"""Runs pipelines with every construct of the KFP SDK on a coordinator on this machine.

    pipelines_constructs.py ADDRESS [NAME...]
    pipelines_constructs.py local [NAME...]

Each pipeline writes the values that its steps saw to files, which are compared with the expected
values. `local` runs the pipelines that kfp.local supports with kfp.local instead, against the same
expectations. Exits with 0 if all checks pass.
"""

import json
import pathlib
import sys
import tempfile
import warnings
from typing import Dict, List, NamedTuple, Optional

import kfp
from kfp import compiler, dsl, kubernetes, local
from kfp.dsl import Artifact, Dataset, Input, Metrics, Model, Output

warnings.filterwarnings("ignore")


@dsl.component
def note(folder: str, name: str, value: str):
    import pathlib

    (pathlib.Path(folder) / name).write_text(value)


@dsl.component
def add(a: int, b: int = 10) -> int:
    return a + b


@dsl.component
def fail(message: str):
    raise SystemExit(message)


@dsl.pipeline
def chain(folder: str, start: int = 1):
    first = add(a=start)
    second = add(a=first.output, b=first.output)
    note(folder=folder, name="sum", value=f"{second.output} from {start}")


@dsl.component
def dump(text: str, whole: int, real: float, flag: bool, many: List[int], named: Dict[str, str]) -> str:
    import json

    return json.dumps([text, whole, real, flag, many, named])


@dsl.pipeline
def types(folder: str, text: str, real: float = 2.5, many: List[int] = [1, 2]):
    said = dump(text=text, whole=3, real=real, flag=True, many=many, named={"k": "é"})
    note(folder=folder, name="types", value=said.output)


@dsl.component
def write(rows: int, data: Output[Dataset], metrics: Output[Metrics]):
    with open(data.path, "w") as file:
        file.writelines(f"{row}\n" for row in range(rows))
    data.metadata["rows"] = rows
    metrics.log_metric("size", rows)


@dsl.component
def train(data: Input[Dataset], model: Output[Model]) -> NamedTuple("Scores", [("loss", float), ("kind", str)]):
    from typing import NamedTuple

    with open(data.path) as file:
        total = sum(int(line) for line in file)
    with open(model.path, "w") as file:
        file.write(f"{total} {data.metadata['rows']}")
    model.metadata["framework"] = "none"
    return NamedTuple("Scores", [("loss", float), ("kind", str)])(total / 4, "linear")


@dsl.component
def read(artifact: Input[Artifact]) -> str:
    return open(artifact.path).read()


@dsl.pipeline
def artifacts(folder: str):
    written = write(rows=4)
    trained = train(data=written.outputs["data"])
    note(folder=folder, name="model", value=read(artifact=trained.outputs["model"]).output)
    note(folder=folder, name="loss", value=f"{trained.outputs['loss']} {trained.outputs['kind']}")


@dsl.component
def choose(what: str) -> str:
    return what


@dsl.pipeline
def branches(folder: str, side: str = "edge"):
    side_seen = choose(what=side)
    with dsl.If(side_seen.output == "heads"):
        one = choose(what="if")
    with dsl.Elif(side_seen.output == "edge"):
        two = choose(what="elif")
    with dsl.Else():
        three = choose(what="else")
    note(folder=folder, name="taken", value=dsl.OneOf(one.output, two.output, three.output))
    with dsl.If(side_seen.output == "never"):
        note(folder=folder, name="never", value="x")


@dsl.component
def total(numbers: List[int]) -> int:
    return sum(numbers)


@dsl.pipeline
def loops(folder: str, numbers: List[int] = [1, 2, 3]):
    with dsl.ParallelFor(numbers, parallelism=2) as number:
        one = add(a=number, b=1)
        whole = total(numbers=numbers)
        with dsl.If(number > 2):
            note(folder=folder, name="large", value=f"{number} of {whole.output}")
    note(folder=folder, name="total", value=f"{total(numbers=dsl.Collected(one.output)).output}")


@dsl.pipeline
def nested_loops(folder: str):
    with dsl.ParallelFor([{"x": 1, "y": [10, 20]}, {"x": 2, "y": [30]}]) as item:
        first = add(a=item.x, b=0)
        with dsl.ParallelFor(item.y) as y:
            both = add(a=first.output, b=y)
            note(folder=folder, name=f"{y}", value=f"{both.output}")


@dsl.pipeline
def fields_in_texts(folder: str, settings: list = [{"name": "slow", "lr": 0.01}, {"name": "fast", "lr": 0.1}]):
    with dsl.ParallelFor(settings) as setting:
        note(folder=folder, name=setting.name, value=f"--lr={setting.lr}")


@dsl.component
def hear(folder: str, status: dsl.PipelineTaskFinalStatus):
    import pathlib

    (pathlib.Path(folder) / "heard").write_text(f"{status.state} {status.pipeline_task_name}")


@dsl.pipeline
def exits(folder: str):
    with dsl.ExitHandler(hear(folder=folder)):
        broken = fail(message="out of luck")
        note(folder=folder, name="after", value="x").after(broken)


@dsl.pipeline
def twice(a: int) -> int:
    return add(a=add(a=a, b=a).output, b=0).output


@dsl.pipeline
def within(folder: str):
    inner = twice(a=4)
    note(folder=folder, name="doubled", value=f"{twice(a=inner.output).output}")


@dsl.component
def optional(text: Optional[str] = None, number: int = 5, data: Optional[Input[Artifact]] = None) -> str:
    return f"{text} {number} {data}"


@dsl.pipeline
def defaults(folder: str, maybe: Optional[str] = None):
    note(folder=folder, name="bare", value=optional(text=maybe).output)
    note(folder=folder, name="given", value=optional(text="x", number=6).output)


@dsl.pipeline
def imports(folder: str, source: str):
    found = dsl.importer(artifact_uri=source, artifact_class=Dataset, reimport=True, metadata={"k": "v"})
    note(folder=folder, name="read", value=read(artifact=found.output).output)


@dsl.component
def second_time(folder: str) -> str:
    import pathlib

    mark = pathlib.Path(folder) / "mark"
    if not mark.exists():
        mark.write_text("x")
        raise SystemExit("the first time it fails")
    return "worked"


@dsl.pipeline
def retries(folder: str):
    tried = second_time(folder=folder).set_retry(2, backoff_duration="0s")
    note(folder=folder, name="tried", value=tried.output)


@dsl.pipeline
def upstream_fails(folder: str):
    broken = fail(message="no matter")
    note(folder=folder, name="still", value="runs").after(broken).ignore_upstream_failure()


@dsl.container_component
def join(folder: str, first: str, rest: Optional[str] = None):
    arguments = [
        dsl.ConcatPlaceholder([first, "-", dsl.IfPresentPlaceholder("rest", then=rest, else_="none")]),
        dsl.IfPresentPlaceholder("rest", then=["--rest", rest]),
    ]
    script = 'folder=$1; name=$2; shift; echo "$@" > "$folder/$name"'
    return dsl.ContainerSpec(image="busybox", command=["sh", "-c", script, "join", folder], args=arguments)


@dsl.pipeline
def placeholders(folder: str):
    join(folder=folder, first="a")
    join(folder=folder, first="b", rest="c")


@dsl.component
def sizes(data: Input[List[Dataset]]) -> str:
    return " ".join(str(len(open(one.path).readlines())) for one in data)


@dsl.pipeline
def collected_artifacts(folder: str):
    with dsl.ParallelFor([2, 3]) as rows:
        written = write(rows=rows)
    note(folder=folder, name="rows", value=sizes(data=dsl.Collected(written.outputs["data"])).output)


@dsl.component
def shell(script: str) -> str:
    import subprocess

    return subprocess.check_output(script, shell=True, text=True).strip()


@dsl.pipeline
def secrets(folder: str, secret: str = "login"):
    with dsl.ParallelFor(["a"]):
        named = choose(what=secret)
        task = shell(script="echo $WORD $(cat /mnt/login/word) $TEAM")
        kubernetes.use_secret_as_env(task, secret, {"word": "WORD"})
        kubernetes.use_secret_as_volume(task, named.output, "/mnt/login")
        kubernetes.add_pod_label(task, "my_team", "blue")
        kubernetes.use_field_path_as_env(task, "TEAM", "metadata.labels['my_team']")
        kubernetes.add_toleration(task, "spot", "Exists", effect="NoExecute", toleration_seconds=5)
        note(folder=folder, name="seen", value=task.output)


@dsl.pipeline
def claims(folder: str):
    before = []
    for name in ["first", "second"]:
        claim = kubernetes.CreatePVC(pvc_name="data", access_modes=["ReadWriteMany"], size="1Gi").after(*before)
        writes = shell(script=f"touch /data/{name}")
        reads = shell(script="ls /data").after(writes).set_caching_options(False)
        for task in [writes, reads]:
            kubernetes.mount_pvc(task, claim.outputs["name"], "/data")
        note(folder=folder, name=name, value=reads.output)
        before = [kubernetes.DeletePVC(pvc_name=claim.outputs["name"]).after(reads)]


@dsl.pipeline(pipeline_config=dsl.PipelineConfig(workspace=dsl.WorkspaceConfig(size="1Gi")))
def workspace(folder: str):
    writes = shell(script=f"echo shared >> {dsl.WORKSPACE_PATH_PLACEHOLDER}/file")
    reads = shell(script=f"cat {dsl.WORKSPACE_PATH_PLACEHOLDER}/file").after(writes)
    note(folder=folder, name="read", value=reads.output)


@dsl.pipeline
def timeout(folder: str):
    kubernetes.set_timeout(shell(script="sleep 1000"), 1)


@dsl.component(task_config_passthroughs=[dsl.TaskConfigField.RESOURCES, dsl.TaskConfigField.KUBERNETES_NODE_SELECTOR])
def launch(config: dsl.TaskConfig) -> str:
    return f"{config.resources['limits']} {config.node_selector}"


@dsl.pipeline
def handed_on(folder: str):
    task = kubernetes.add_node_selector(launch().set_cpu_limit("4000"), "zone", "far")
    note(folder=folder, name="config", value=task.output)


@dsl.component
def elsewhere(moved: Output[Dataset], tree: Output[Model], scores: Output[Metrics]):
    import pathlib

    moved.set_path("/tmp/own-place")
    pathlib.Path(moved.path).write_text("moved")
    pathlib.Path(tree.path, "a b").mkdir(parents=True)
    pathlib.Path(tree.path, "a b", "large 100%").write_bytes(b"x" * 9_000_000)
    scores.log_metric("score", 7)
    scores.log_metric("loss", float("nan"))
    scores.metadata["said"] = '"NaN\\'


@dsl.component
def gather(moved: Input[Dataset], tree: Input[Model], scores: Input[Metrics]) -> str:
    import os

    return f"{open(moved.path).read()} {os.path.getsize(tree.path + '/a b/large 100%')} {[*scores.metadata.values()]}"


@dsl.pipeline
def odd_artifacts(folder: str):
    note(folder=folder, name="all", value=gather(**elsewhere().outputs).output)


@dsl.component
def spoil(data: Input[Dataset], kept: Output[Dataset]):
    import shutil

    with open(data.path, "a") as file:
        file.write("more")
    shutil.move(data.path, kept.path)


@dsl.pipeline
def changed_input(folder: str):
    data = write(rows=1).outputs["data"]
    spoiled = spoil(data=data)
    both = [read(artifact=artifact).after(spoiled).output for artifact in (data, spoiled.output)]
    note(folder=folder, name="both", value=f"{both[0]}{both[1]}")


@dsl.component
def many_numbers() -> List[int]:
    return [1000] * 30_000


@dsl.pipeline
def long_input(folder: str):
    note(folder=folder, name="total", value=f"{total(numbers=many_numbers().output).output}")


@dsl.pipeline
def not_handed_down(folder: str, items: List[str] = ["a"], memory: str = "300M"):
    with dsl.ExitHandler(choose(what="end")):
        with dsl.ParallelFor(items) as item:
            task = shell(script=f"echo {item} $LIMIT").set_memory_limit(memory)
            task.set_env_variable("LIMIT", "{{$.inputs.parameters['memory_limit']}}")
            note(folder=folder, name="seen", value=task.output)


TEXT = 'a "quoted" \\ $HOME $(HOME) $$\n{{$}}'
# Each pipeline's expected notes and whether it succeeds. `None` means that the note must be absent.
PIPELINES = {
    chain: ({"sum": "22 from 1"}, True),
    types: ({"types": json.dumps([TEXT, 3, 2.5, True, [1, 2], {"k": "é"}])}, True),
    artifacts: ({"model": "6 4", "loss": "1.5 linear"}, True),
    branches: ({"taken": "elif", "never": None}, True),
    loops: ({"total": "9", "large": "3 of 6"}, True),
    nested_loops: ({"10": "11", "20": "21", "30": "32"}, True),
    fields_in_texts: ({"slow": "--lr=0.01", "fast": "--lr=0.1"}, True),
    exits: ({"heard": "FAILED exit-handler-1", "after": None}, False),
    within: ({"doubled": "16"}, True),
    defaults: ({"bare": "None 5 None", "given": "x 6 None"}, True),
    imports: ({"read": "imported"}, True),
    retries: ({"tried": "worked"}, True),
    upstream_fails: ({"still": "runs"}, False),
    placeholders: ({"a-none": "a-none", "b-c": "b-c --rest c"}, True),
    collected_artifacts: ({"rows": "2 3"}, True),
    secrets: ({"seen": "sesame sesame blue"}, True),
    claims: ({"first": "first", "second": "second"}, True),
    workspace: ({"read": "shared"}, True),
    timeout: ({}, False),
    changed_input: ({"both": "0\n0\nmore"}, True),
    long_input: ({"total": "30000000"}, True),
    not_handed_down: ({"seen": "a 300M"}, True),
    handed_on: ({"config": "{'cpu': '4000'} {'zone': 'far'}"}, True),
    odd_artifacts: ({"all": "moved 9000000 " + str([7, "NaN", '"NaN\\'])}, True),
}
# kfp.local 2.17 starts no containers as processes, and fails at the inputs of the others.
ONLY_HERE = [placeholders, types, loops, nested_loops, fields_in_texts, defaults]
# kfp.local has no platform features, and leaves artifacts where they were written.
ONLY_HERE += [secrets, claims, workspace, timeout, handed_on, odd_artifacts, changed_input, long_input, not_handed_down]


def notes(folder, expected):
    """Reads the notes. kfp.local turns integers into doubles, as it does for other backends."""
    files = {name: folder / name for name in expected}
    texts = {name: file.read_text(encoding="utf-8").strip() for name, file in files.items() if file.exists()}
    return {name: texts[name].replace(".0", "") if name in texts else None for name in expected}


def run_local(pipelines, folders):
    local.init(runner=local.SubprocessRunner(use_venv=False), pipeline_root=tempfile.mkdtemp())
    for pipeline in pipelines:
        if pipeline in ONLY_HERE:
            continue
        try:
            pipeline(**arguments(pipeline, folders[pipeline]))
        except Exception as error:
            print(pipeline.name, repr(error), file=sys.stderr)
            yield pipeline, False
        else:
            yield pipeline, True


def run(client, pipelines, folders):
    """Runs all pipelines concurrently."""
    runs = {}
    with tempfile.TemporaryDirectory() as packages:
        for pipeline in pipelines:
            package = f"{packages}/{pipeline.name}.yaml"
            compiler.Compiler().compile(pipeline, package)
            given = arguments(pipeline, folders[pipeline])
            runs[pipeline] = client.create_run_from_pipeline_package(package, given, run_name=pipeline.name).run_id
    for pipeline, started in runs.items():
        ended = client.wait_for_run_completion(started, timeout=300, sleep_duration=0.2)
        print(pipeline.name, ended.state, ended.error and ended.error.message, file=sys.stderr)
        yield pipeline, ended.state == "SUCCEEDED"


def arguments(pipeline, folder):
    given = {"folder": str(folder)}
    if pipeline is types:
        given["text"] = TEXT
    if pipeline is imports:
        source = folder / "source"
        source.write_text("imported", encoding="utf-8")
        given["source"] = str(source)
    return given


def main():
    place, wanted = sys.argv[1], sys.argv[2:]
    pipelines = [one for one in PIPELINES if not wanted or one.name.replace("-", "_") in wanted]
    with tempfile.TemporaryDirectory() as whole:
        folders = {pipeline: pathlib.Path(whole) / pipeline.name for pipeline in pipelines}
        for folder in folders.values():
            folder.mkdir()
        ended = run_local(pipelines, folders) if place == "local" else run(kfp.Client(host=place), pipelines, folders)
        wrong = []
        for pipeline, is_well in ended:
            expected, ends_well = PIPELINES[pipeline]
            found = notes(folders[pipeline], expected)
            if (found, is_well) != (expected, ends_well):
                wrong.append(f"{pipeline.name}: {found}, ends well: {is_well}; expected {expected}, {ends_well}")
        sys.exit("\n".join(wrong) or 0)


main()
