"""Runs precompiled pipelines.

    pipelines_corpus.py ADDRESS FILE...

Required parameters get a value by their type, as in upstream's end-to-end tests. Prints each
pipeline's file, state and error on one line. Exits with 0 regardless of the results.
"""

import sys
import tempfile
import warnings

import kfp
import kfp_server_api
import yaml

warnings.filterwarnings("ignore")

VALUES = {
    "NUMBER_INTEGER": 5,
    "NUMBER_DOUBLE": 2.5,
    "STRING": "some text",
    "BOOLEAN": True,
    "LIST": ["a", "b"],
    "STRUCT": {"A": 1, "B": 2},
}


def value(name, kind):
    # Retried steps count their attempts in a file.
    return f"{tempfile.mkdtemp()}/file" if name.endswith("_path") else VALUES[kind]


def arguments(file):
    with open(file, encoding="utf-8") as text:
        pipeline = next(one for one in yaml.safe_load_all(text) if one and "pipelineInfo" in one)
    inputs = pipeline["root"].get("inputDefinitions", {}).get("parameters", {})
    required = {name: one for name, one in inputs.items() if not one.get("isOptional") and "defaultValue" not in one}
    return {name: value(name, one["parameterType"]) for name, one in required.items()}


def main():
    client = kfp.Client(host=sys.argv[1])
    runs = {}
    for file in sys.argv[2:]:
        name = file.rsplit("/", maxsplit=1)[-1].removesuffix(".yaml")
        try:
            runs[name] = client.create_run_from_pipeline_package(file, arguments(file), run_name=name).run_id
        except kfp_server_api.ApiException as error:
            print(name, "REFUSED", error.body, sep="\t", flush=True)
    for name, run in runs.items():
        try:
            ended = client.wait_for_run_completion(run, timeout=600, sleep_duration=0.5)
        except TimeoutError:
            print(name, "LATE", sep="\t", flush=True)
            continue
        why = (ended.error and ended.error.message or "").strip().replace("\n", " | ")
        print(name, ended.state, why, sep="\t", flush=True)


main()
