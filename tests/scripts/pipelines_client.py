"""Tests kfp.Client against a coordinator on this machine.

    pipelines_client.py ADDRESS

Exits with 0 if all checks pass.
"""

import json
import pathlib
import sys
import tarfile
import tempfile
import time
import warnings
import zipfile

import kfp
import kfp_server_api
import yaml
from kfp import compiler, dsl

warnings.filterwarnings("ignore")


@dsl.container_component
def say(text: str):
    return dsl.ContainerSpec(image="busybox", command=["sh", "-c", 'echo "$0"; test "$0" != fail'], args=[text])


@dsl.pipeline(name="says", description="Says something.")
def says(text: str = "hello", times: int = 1):
    say(text=text).set_caching_options(False)


def refused(status, said, call, *arguments, **named):
    """Asserts that the call fails with this code and message."""
    try:
        call(*arguments, **named)
    except kfp_server_api.ApiException as error:
        body = json.loads(error.body)
        assert error.status == status, (error.status, body)
        assert said in body["message"], body
        return
    raise AssertionError(f"{call.__name__} {arguments} {named} was not refused")


def predicate(key, value, operation="EQUALS"):
    return json.dumps({"predicates": [{"operation": operation, "key": key, "stringValue": value}]})


def experiments(client):
    assert client.get_experiment(experiment_name="Default").display_name == "Default"
    made = client.create_experiment("First try", description="x")
    assert client.create_experiment("First try").experiment_id == made.experiment_id
    found = client.get_experiment(experiment_id=made.experiment_id)
    assert (found.display_name, found.description, found.storage_state) == ("First try", "x", "AVAILABLE")
    names = [one.display_name for one in client.list_experiments(sort_by="display_name desc").experiments]
    assert names == ["First try", "Default"], names
    client.archive_experiment(made.experiment_id)
    assert client.get_experiment(experiment_id=made.experiment_id).storage_state == "ARCHIVED"
    client.unarchive_experiment(made.experiment_id)
    other = client.create_experiment("Other")
    client.delete_experiment(other.experiment_id)
    refused(404, "no experiment with the id", client.get_experiment, other.experiment_id)
    return made.experiment_id


def pipelines(client, package):
    uploaded = client.upload_pipeline(str(package), pipeline_name="Says things", description="d")
    assert client.get_pipeline_id("Says things") == uploaded.pipeline_id
    assert client.get_pipeline_id("Nothing") is None
    refused(409, "exists", client.upload_pipeline, str(package), pipeline_name="Says things")
    with tempfile.TemporaryDirectory() as folder:
        archive = pathlib.Path(folder) / "pipeline.zip"
        with zipfile.ZipFile(archive, "w") as file:
            file.write(package, "pipeline.yaml")
        second = client.upload_pipeline_version(str(archive), "second", pipeline_name="Says things")
        archive = pathlib.Path(folder) / "pipeline.tar.gz"
        with tarfile.open(archive, "w:gz") as file:
            file.add(package, "pipeline.yaml")
        third = client.upload_pipeline_version(str(archive), "third", pipeline_id=uploaded.pipeline_id)
    versions = client.list_pipeline_versions(uploaded.pipeline_id).pipeline_versions
    assert {one.display_name for one in versions} == {"Says things", "second", "third"}, versions
    found = client.get_pipeline_version(uploaded.pipeline_id, third.pipeline_version_id)
    assert found.pipeline_spec["pipelineInfo"]["name"] == "says"
    client.delete_pipeline_version(uploaded.pipeline_id, third.pipeline_version_id)
    refused(400, "versions", client.delete_pipeline, uploaded.pipeline_id)

    # The two calls of the SDK's PipelinesClient that kfp.Client lacks.
    api = client._pipelines_api
    other = client.upload_pipeline(str(package), pipeline_name="other").pipeline_id
    (first,) = client.list_pipeline_versions(other).pipeline_versions
    api.pipeline_service_update_pipeline_version(other, first.pipeline_version_id, {"display_name": "v1"})
    assert client.get_pipeline_version(other, first.pipeline_version_id).display_name == "v1"
    api.pipeline_service_delete_pipeline(other, cascade=True)
    return uploaded.pipeline_id, second.pipeline_version_id


def runs(client, experiment, pipeline, version):
    for text in ["a", "b", "fail"]:
        started = client.run_pipeline(
            experiment, f"run {text}", pipeline_id=pipeline, version_id=version, params={"text": text}
        )
        ended = client.wait_for_run_completion(started.run_id, timeout=120, sleep_duration=0.2)
        assert ended.state == ("FAILED" if text == "fail" else "SUCCEEDED"), ended
    assert "exit" in ended.error.message or "code 1" in ended.error.message, ended.error
    assert [one.state for one in ended.state_history][-1] == "FAILED"
    listed = client.list_runs(experiment_id=experiment, sort_by="created_at desc", page_size=2)
    assert (len(listed.runs), listed.total_size) == (2, 3)
    rest = client.list_runs(experiment_id=experiment, page_token=listed.next_page_token)
    assert [one.display_name for one in rest.runs] == ["run a"], rest
    found = client.list_runs(experiment_id=experiment, filter=predicate("state", "FAILED")).runs
    assert [one.run_id for one in found] == [ended.run_id]
    client.archive_run(ended.run_id)
    assert client.get_run(ended.run_id).storage_state == "ARCHIVED"
    client.unarchive_run(ended.run_id)
    # The retry keeps the run's ID and fails again.
    client._run_api.run_service_retry_run(ended.run_id)
    again = client.wait_for_run_completion(ended.run_id, timeout=120, sleep_duration=0.2)
    assert [one.state for one in again.state_history].count("FAILED") == 2, again.state_history
    client.terminate_run(ended.run_id)
    client.delete_run(ended.run_id)
    refused(404, "no run with the id", client.get_run, ended.run_id)


def recurring(client, experiment, pipeline, version):
    """Tests a recurring run over three intervals."""
    made = client.create_recurring_run(
        experiment,
        "each second",
        cron_expression="* * * * * *",
        max_concurrency=2,
        pipeline_id=pipeline,
        version_id=version,
        params={"text": "[[ScheduledTime]] [[Index]]"},
    )
    assert (made.status, made.max_concurrency) == ("ENABLED", "2"), made
    mine = predicate("recurring_run_id", made.recurring_run_id)
    deadline = time.monotonic() + 60
    while True:
        found = client.list_runs(experiment_id=experiment, filter=mine, page_size=100).runs or []
        if sum(one.state == "SUCCEEDED" for one in found) >= 3:
            break
        assert time.monotonic() < deadline, found
        time.sleep(0.2)
    client.disable_recurring_run(made.recurring_run_id)
    times = [one.scheduled_at for one in found]
    assert len(set(times)) == len(times), times
    texts = {one.runtime_config.parameters["text"] for one in found}
    assert any(text.endswith(" 3") and len(text) == 16 for text in texts), texts
    listed = client.list_recurring_runs(experiment_id=experiment).recurring_runs
    assert [one.status for one in listed] == ["DISABLED"], listed
    client.delete_recurring_run(made.recurring_run_id)
    assert client.list_runs(experiment_id=experiment, filter=mine).total_size >= 3
    common = {"pipeline_id": pipeline, "version_id": version, "params": {}}
    refused(400, "cron", client.create_recurring_run, experiment, "x", cron_expression="soon", **common)
    refused(400, "interval", client.create_recurring_run, experiment, "x", interval_second=-5, **common)


def bad_input(client, experiment, package):
    text = package.read_text(encoding="utf-8")

    def upload(changed, said):
        with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
            file.write(changed)
            file.flush()
            refused(400, said, client.upload_pipeline, file.name, pipeline_name="bad")

    upload(text + "\nbroken: {", "compiled pipeline")
    upload(text.replace("schemaVersion: 2.1.0", "schemaVersion: 2.0.0"), "schemaVersion")
    upload("kind: Workflow", "kfp 2")
    upload(text + "# " + "x" * (40 << 20), "limit")
    spec = yaml.safe_load(text)
    task = spec["root"]["dag"]["tasks"]["say"]
    task["dependentTasks"] = ["say"]
    upload(yaml.safe_dump(spec), "root.dag")
    task["dependentTasks"] = []
    task["componentRef"]["name"] = "comp-gone"
    upload(yaml.safe_dump(spec), "comp-gone")
    assert client.get_pipeline_id("bad") is None
    run = client.run_pipeline
    refused(400, "nonsense", run, experiment, "x", str(package), params={"nonsense": 1})
    refused(400, "times", run, experiment, "x", str(package), params={"times": "many"})
    refused(404, "no experiment", run, "nowhere", "x", str(package))
    refused(400, "sort", client.list_runs, sort_by="color")


def main():
    client = kfp.Client(host=sys.argv[1])
    with tempfile.TemporaryDirectory() as folder:
        package = pathlib.Path(folder) / "says.yaml"
        compiler.Compiler().compile(says, str(package))
        experiment = experiments(client)
        pipeline, version = pipelines(client, package)
        runs(client, experiment, pipeline, version)
        recurring(client, experiment, pipeline, version)
        bad_input(client, experiment, package)


main()
