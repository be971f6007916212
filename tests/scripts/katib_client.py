"""Tests Katib's Python client against a coordinator.

    katib_client.py KUBECONFIG DB_MANAGER

Exits with 0 if all checks pass.
"""

import contextlib
import io
import json
import os
import socket
import sys
import time
from concurrent import futures

import grpc
import kubeflow.katib as katib
import optuna
from kubeflow.katib import katib_api_pb2, katib_api_pb2_grpc
from kubernetes import client, config

PUSH = """
import os
import kubeflow.katib as katib
x = float(os.environ["X"])
for epoch in range(3):
    katib.report_metrics({"score": 10 - (x - 2) ** 2 - (2 - epoch)})
"""


def objective(parameters):
    # The function is sent to the trial as source code.
    loss = (float(parameters["x"]) - 2) ** 2 + int(parameters["layers"])
    print(f"epoch=1 loss={loss + 1}")
    print(f"epoch=2 loss={loss}")


def value(details, name):
    return next(float(one.value) for one in details.parameter_assignments if one.name == name)


def tune(api):
    """Tunes a function, reads its best parameters, and then raises the budget."""
    api.tune(
        name="tuned",
        objective=objective,
        # Run on the host, without an image.
        base_image="none",
        # The SDK's command calls `python`, which not every host has.
        env_per_trial={"PATH": f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"},
        parameters={
            "x": katib.search.double(min=0, max=4),
            "layers": katib.search.categorical(["1", "2", "3"]),
        },
        objective_metric_name="loss",
        objective_type="minimize",
        max_trial_count=4,
        parallel_trial_count=2,
        max_failed_trial_count=1,
        retain_trials=True,
    )
    ended = api.wait_for_experiment_condition(name="tuned", timeout=300, polling_interval=1)
    assert api.is_experiment_succeeded("tuned")
    assert ended.status.trials_succeeded == 4, ended.status
    best = api.get_optimal_hyperparameters("tuned")
    trials = api.get_success_trial_details("tuned")
    assert len(trials) == 4, trials
    reached = {}
    for trial in trials:
        given = {one.name: one.value for one in trial["parameter_assignments"]}
        assert 0 <= float(given["x"]) <= 4 and given["layers"] in {"1", "2", "3"}, given
        [metric] = [one for one in trial["metrics"] if one.name == "loss"]
        expected = (float(given["x"]) - 2) ** 2 + int(given["layers"])
        assert abs(float(metric.latest) - expected) < 1e-9, (trial, expected)
        assert abs(float(metric.max) - float(metric.latest) - 1) < 1e-9, metric
        reached[trial["name"]] = expected
    assert best.best_trial_name == min(reached, key=reached.get), (best, reached)
    assert abs(value(best, "x") - 2) <= 2
    lines = api.get_job_logs("tuned", best.best_trial_name)
    assert any(line.startswith("epoch=2 loss=") for line in lines), lines


def pushing(name):
    """An experiment whose trials send their metrics themselves."""
    container = {
        "name": "main",
        "image": "none",
        "command": [sys.executable, "-c", PUSH],
        "env": [{"name": "X", "value": "${trialParameters.x}"}],
    }
    return {
        "apiVersion": "kubeflow.org/v1beta1",
        "kind": "Experiment",
        "metadata": {"name": name, "namespace": "default"},
        "spec": {
            "objective": {"type": "maximize", "objectiveMetricName": "score"},
            "algorithm": {"algorithmName": "grid"},
            "resumePolicy": "LongRunning",
            "maxTrialCount": 2,
            "parallelTrialCount": 2,
            "metricsCollectorSpec": {"collector": {"kind": "Push"}},
            "parameters": [
                {
                    "name": "x",
                    "parameterType": "double",
                    "feasibleSpace": {"min": "1", "max": "3", "step": "1"},
                }
            ],
            "trialTemplate": {
                "primaryContainerName": "main",
                "trialParameters": [{"name": "x", "reference": "x"}],
                "trialSpec": {
                    "apiVersion": "batch/v1",
                    "kind": "Job",
                    "spec": {
                        "template": {"spec": {"restartPolicy": "Never", "containers": [container]}}
                    },
                },
            },
        },
    }


def push(api):
    """Tests metrics that trials push, and adding trials to an experiment."""
    api.create_experiment(pushing("pushed"), namespace="default")
    api.wait_for_experiment_condition(name="pushed", timeout=120, polling_interval=1)
    [trial, _] = [trial.metadata.name for trial in api.list_trials("pushed")]
    logs = api.get_trial_metrics(trial, db_manager_address=sys.argv[2])
    scores = [float(log.metric.value) for log in logs]
    assert len(scores) == 3 and scores[2] - scores[0] == 2, logs
    api.edit_experiment_budget(name="pushed", max_trial_count=3)
    until(api, "pushed", lambda status: status.trials_succeeded == 3)
    best = api.get_optimal_hyperparameters("pushed")
    assert value(best, "x") == 2, best
    [metric] = best.observation.metrics
    assert (float(metric.latest), float(metric.min)) == (10, 8), metric


class Service(katib_api_pb2_grpc.SuggestionServicer):
    """Optuna behind Katib's protocol, as a user would write a custom search service."""

    def __init__(self):
        optuna.logging.set_verbosity(optuna.logging.WARNING)
        self.study = optuna.create_study(sampler=optuna.samplers.TPESampler(seed=1))
        self.given = {}

    def ValidateAlgorithmSettings(self, request, context):
        return katib_api_pb2.ValidateAlgorithmSettingsReply()

    def GetSuggestions(self, request, context):
        for trial in request.trials:
            asked = self.given.get(trial.name)
            if asked is not None and trial.status.condition == trial.status.SUCCEEDED:
                self.study.tell(asked, float(trial.status.observation.metrics[0].value))
                del self.given[trial.name]
        reply = katib_api_pb2.GetSuggestionsReply()
        [space] = request.experiment.spec.parameter_specs.parameters
        for _ in range(request.current_request_number):
            asked = self.study.ask()
            least, most = float(space.feasible_space.min), float(space.feasible_space.max)
            one = reply.parameter_assignments.add(trial_name=f"{request.experiment.name}-{asked.number}")
            one.assignments.add(name=space.name, value=str(asked.suggest_float("x", least, most)))
            self.given[one.trial_name] = asked
        return reply


def until(api, name, holds):
    end = time.monotonic() + 120
    # The experiment has no status until its controller has reconciled it.
    while not ((status := api.get_experiment(name).status) and holds(status)):
        assert time.monotonic() < end, api.get_experiment(name).status
        time.sleep(0.2)


def ask_a_service(api):
    """Tests a custom algorithm whose service starts after the experiment."""
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        address = "127.0.0.1:%d" % free.getsockname()[1]
    suggestions = {"runtime": {"suggestions": [{"algorithmName": "ours", "endpoint": address}]}}
    client.CoreV1Api().create_namespaced_config_map(
        "kubeflow",
        {"metadata": {"name": "katib-config"}, "data": {"katib-config.yaml": json.dumps(suggestions)}},
    )
    experiment = pushing("served")
    experiment["spec"]["algorithm"]["algorithmName"] = "ours"
    experiment["spec"]["maxTrialCount"] = 4
    api.create_experiment(experiment, namespace="default")

    def waits(status):
        return any(address in one.message for one in status.conditions or [])

    until(api, "served", waits)
    server = grpc.server(futures.ThreadPoolExecutor(1))
    katib_api_pb2_grpc.add_SuggestionServicer_to_server(Service(), server)
    assert server.add_insecure_port(address)
    server.start()
    until(api, "served", lambda status: status.trials_succeeded == 4)
    assert sorted(trial.metadata.name for trial in api.list_trials("served")) == [
        f"served-{number}" for number in range(4)
    ]
    server.stop(None)


def main():
    config.load_kube_config(sys.argv[1])
    api = katib.KatibClient(config_file=sys.argv[1], namespace="default")
    # The client prints the whole experiment on every poll.
    with contextlib.redirect_stdout(io.StringIO()):
        push(api)
        tune(api)
        ask_a_service(api)
    for name in ["pushed", "tuned", "served"]:
        api.delete_experiment(name)
    assert api.list_experiments() == [], api.list_experiments()


main()
