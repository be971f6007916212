"""The users of the soak test: two teams with jobs, experiments, runs, a service and a notebook.

    soak.py FOLDER

`MUSTER` is the binary, and the environment names the cluster and an admin. The script creates the
file `started` in FOLDER, works until `stop` appears there, and exits with 0 if all checks pass.
"""

import http.client
import itertools
import json
import os
import ssl
import subprocess
import sys
import threading
import time
import traceback
from collections import Counter, defaultdict
from datetime import datetime
from pathlib import Path
from urllib.parse import urlsplit

FOLDER = Path(sys.argv[1])
# FOLDER also holds the daemons' data, which a restarting job would take for its own files.
PROJECT = FOLDER / "project"
OWNERS = {"vision": "ada", "speech": "bob"}
GPUS_PER_TEAM = 4
GATEWAY_PORT = 7447
REQUESTS_PER_SECOND = 20
MIN_ANSWERED_SHARE = 0.9
MAX_OUTAGE_SECONDS = 60
MAX_WORK_SECONDS = 600
EXIT_UNREACHABLE, EXIT_TIMEOUT = 4, 5
TRIALS, STEPS = 4, 3

# Every replica runs this. The key names a rank, a trial or a step, whatever job carries it out.
PROGRAM = f"""
cd {FOLDER}
key=$1-$MUSTER_RANK
mkdir -p starts/$key
mkdir starts/$key/$MUSTER_JOB_UID.$MUSTER_GENERATION || echo "$key has started twice" >> twice
exec 9< starts/$key
flock -n 9 || echo "$key runs twice at once" >> twice
sleep $2
echo loss=1
"""

numbers = itertools.count()
stopping = threading.Event()
finished = Counter()
jobs = set()


def call(*arguments, team=None, stdin=""):
    user = ["--token-file", FOLDER / f"{team}.token", "-n", team] if team else []
    command = [os.environ["MUSTER"], *user, *arguments]
    return subprocess.run(command, input=stdin, capture_output=True, text=True, cwd=PROJECT)


def muster(*arguments, **options):
    """Runs a command that may be repeated, until a coordinator answers."""
    deadline = time.monotonic() + MAX_WORK_SECONDS
    while (done := call(*arguments, **options)).returncode in (EXIT_UNREACHABLE, EXIT_TIMEOUT):
        assert time.monotonic() < deadline, done
    assert done.returncode == 0, done
    return done.stdout


def read(*arguments, **options):
    return json.loads(muster(*arguments, "-o", "json", **options))


def apply(team, api_version, kind, name, spec, **metadata):
    manifest = {"apiVersion": api_version, "kind": kind, "metadata": {"name": name, **metadata}}
    muster("apply", "-f", "-", team=team, stdin=json.dumps({**manifest, "spec": spec}))


def wait(team, target, condition):
    muster("wait", target, f"--for=condition={condition}", "--timeout=60s", team=team)


def container(name, *command, **fields):
    return {"name": name, "image": "busybox", "command": list(command), **fields}


def program(key, seconds):
    return ["sh", str(FOLDER / "program.sh"), key, str(seconds)]


def jobs_that_ran(key):
    return {start.name.split(".")[0] for start in (FOLDER / "starts" / f"{key}-0").iterdir()}


def train(team, seconds):
    name = f"job-{next(numbers)}"
    gpu = {"limits": {"nvidia.com/gpu": 1}}
    pod = {"containers": [container("pytorch", *program(name, seconds), resources=gpu)]}
    role = {"replicas": 1, "restartPolicy": "OnFailure", "template": {"spec": pod}}
    spec = {"pytorchReplicaSpecs": {"Master": role, "Worker": role}}
    apply(team, "kubeflow.org/v1", "PyTorchJob", name, spec)
    wait(team, f"pytorchjob/{name}", "Succeeded")
    assert len(jobs_that_ran(name)) == 1, name
    jobs.add(name)


def borrow():
    """Four of these want twice the team's quota."""
    train("vision", 10)


def reclaim():
    train("speech", 4)
    stopping.wait(15)


def tune():
    name = f"search-{next(numbers)}"
    trial = container("main", *program(name + "-${trialParameters.x}", 2))
    pod = {"restartPolicy": "OnFailure", "containers": [trial]}
    values = [str(value) for value in range(TRIALS)]
    spec = {
        "objective": {"type": "minimize", "objectiveMetricName": "loss"},
        "algorithm": {"algorithmName": "grid"},
        "parallelTrialCount": 2,
        "maxTrialCount": TRIALS,
        "parameters": [
            {"name": "x", "parameterType": "categorical", "feasibleSpace": {"list": values}}
        ],
        "trialTemplate": {
            "primaryContainerName": "main",
            "trialParameters": [{"name": "x", "reference": "x"}],
            "trialSpec": {
                "apiVersion": "batch/v1",
                "kind": "Job",
                "spec": {"template": {"spec": pod}},
            },
        },
    }
    apply("vision", "kubeflow.org/v1beta1", "Experiment", name, spec)
    wait("vision", f"experiment/{name}", "Succeeded")
    status = read("get", "experiment", name, team="vision")["status"]
    assert status.get("trialsSucceeded") == status["trials"] == TRIALS, status
    assert all(len(jobs_that_ran(f"{name}-{value}")) == 1 for value in values), name
    stopping.wait(5)


def run_pipeline():
    name = f"run-{next(numbers)}"
    steps = [f"step{number}" for number in range(STEPS)]
    pipeline = {
        "pipelineInfo": {"name": "chain"},
        "schemaVersion": "2.1.0",
        "deploymentSpec": {
            "executors": {
                step: {"container": {"image": "busybox", "command": program(f"{name}-{step}", 2)}}
                for step in steps
            }
        },
        "components": {step: {"executorLabel": step} for step in steps},
        "root": {
            "dag": {
                "tasks": {
                    step: {
                        "componentRef": {"name": step},
                        "dependentTasks": steps[:number],
                        "retryPolicy": {"maxRetryCount": 10},
                    }
                    for number, step in enumerate(steps)
                }
            }
        },
    }
    file = PROJECT / "pipeline.json"
    file.write_text(json.dumps(pipeline))
    submitted = call("pipeline", "run", file, "--name", name, "--detach", team="speech")
    if submitted.returncode in (EXIT_UNREACHABLE, EXIT_TIMEOUT):
        return
    assert submitted.returncode == 0, submitted
    tasks = read("pipeline", "follow", name, team="speech")["tasks"]
    assert [task["state"] for task in tasks] == ["SUCCEEDED"] * STEPS, tasks
    for task in tasks:
        attempts = 1 + len(task["earlierAttempts"])
        assert 1 <= len(jobs_that_ran(f"{name}-{task['path']}")) <= attempts, task
    stopping.wait(5)


class Caller:
    """Sends requests to the members' gateways, and moves on to the next one after a failure."""

    def __init__(self, team):
        servers = os.environ["MUSTER_SERVER"].split(",")
        self.hosts = itertools.cycle(urlsplit(server).hostname for server in servers)
        authority = Path(os.environ["MUSTER_DATA_DIR"], "trust/ca.crt")
        self.context = ssl.create_default_context(cafile=authority)
        token = (FOLDER / f"{team}.token").read_text().strip()
        self.headers = {"Authorization": f"Bearer {token}"}
        self.team = team
        self.answered_at = time.monotonic()
        self.outcomes = Counter()
        self.connect()

    def connect(self):
        self.connection = http.client.HTTPSConnection(
            next(self.hosts), GATEWAY_PORT, timeout=2, context=self.context
        )

    def send(self, path, body=None):
        """Returns the answer, or None if there is none."""
        if time.monotonic() - self.answered_at >= MAX_OUTAGE_SECONDS:
            state = call("get", "pods,events", "-o", "wide", team=self.team).stdout
            raise AssertionError(f"{path} does not answer: {self.outcomes}\n{state}")
        try:
            self.connection.request("POST" if body else "GET", path, body, self.headers)
            response = self.connection.getresponse()
            outcome, answer = response.status, response.read()
        except (OSError, http.client.HTTPException) as error:
            outcome = type(error).__name__
        self.outcomes[outcome] += 1
        if outcome == 200:
            self.answered_at = time.monotonic()
            return answer
        assert isinstance(outcome, str) or outcome in (502, 503, 504), (path, outcome, answer)
        self.connection.close()
        self.connect()
        return None


def start_service():
    server = str(Path(__file__).with_name("echo_server.py"))
    predictor = {"minReplicas": 2, "containers": [container("kserve-container", "python3", server)]}
    apply(
        "vision", "serving.kserve.io/v1beta1", "InferenceService", "echo", {"predictor": predictor}
    )
    wait("vision", "isvc/echo", "Ready")
    return Caller("vision")


def predict(caller):
    number = next(numbers)
    body = json.dumps({"instances": [number]})
    answer = caller.send("/serving/vision/echo/v1/models/echo:predict", body)
    assert answer is None or json.loads(answer)["predictions"] == [2 * number], answer
    stopping.wait(1 / REQUESTS_PER_SECOND)


def start_notebook():
    server = "flock -n . python3 -m http.server 8888 2>/dev/null"
    script = f"{server}; [ $? != 1 ] || echo notebook >> {FOLDER}/twice"
    spec = {"template": {"spec": {"containers": [container("lab", "sh", "-c", script)]}}}
    annotations = {"notebooks.kubeflow.org/http-rewrite-uri": "/"}
    apply("speech", "kubeflow.org/v1", "Notebook", "lab", spec, annotations=annotations)
    wait("speech", "notebook/lab", "Ready")
    muster("exec", "pod/lab-0", "--", "sh", "-c", "echo kept > /home/jovyan/note", team="speech")
    return Caller("speech")


def read_note(caller):
    answer = caller.send("/notebook/speech/lab/note")
    assert answer in (None, b"kept\n"), answer
    stopping.wait(1)


def create_teams():
    for team, owner in OWNERS.items():
        muster("team", "create", team, "--owner", owner)
        muster("queue", "create", team, "--gpus", str(GPUS_PER_TEAM))
        token = FOLDER / f"{team}.token"
        token.touch(0o600)
        token.write_text(muster("token", "create", "--user", owner))
    apply(None, "muster.dev/v1", "SchedulerConfig", "default", {"minRunTime": "0s"})
    muster("retention", "2m")


def check_ledger():
    def moment(text):
        return datetime.fromisoformat(text.replace("Z", "+00:00"))

    records = read("usage", "--records", "--since", "all")["items"]
    records = [record for record in records if record["namespace"] in OWNERS]
    attempts, hours = defaultdict(list), Counter()
    for record in records:
        assert record["reason"] != "Running" and record["user"] == OWNERS[record["namespace"]], (
            record
        )
        attempts[record["job"]].append(record)
        hours[record["namespace"]] += record["gpuHours"]
    for name in jobs:
        history = sorted(attempts[name], key=lambda record: record["attempt"])
        assert [record["reason"] for record in history].count("Succeeded") == 1, (name, history)
        for earlier, later in zip(history, history[1:]):
            assert moment(earlier["end"]) <= moment(later["start"]), history
        for record in history:
            start, end = moment(record["start"]), moment(record["end"])
            # Times are shown in whole seconds.
            held = record["gpus"] * ((end - start).total_seconds() + 1)
            assert record["gpuHours"] * 3600 <= held + 1, record
    rows = read("usage", "--by", "namespace", "--since", "all")["items"]
    totals = {row["namespace"]: row["gpuHours"] for row in rows}
    assert all(abs(totals[team] - hours[team]) < 0.01 * hours[team] for team in OWNERS), (
        totals,
        hours,
    )
    reasons = Counter(record["reason"] for record in records)
    print("attempts:", dict(reasons), "GPU hours:", dict(hours))
    assert reasons["Preempted"] > 0
    span = moment(max(record["end"] for record in records)) - moment(
        min(record["start"] for record in records)
    )
    assert sum(hours.values()) * 3600 <= GPUS_PER_TEAM * len(OWNERS) * (span.total_seconds() + 1)


def repeat(work, *arguments):
    try:
        while not stopping.is_set():
            work(*arguments)
            finished[work.__name__] += 1
    except BaseException:
        traceback.print_exc()
        os._exit(1)


def main():
    PROJECT.mkdir()
    (FOLDER / "program.sh").write_text(PROGRAM)
    twice = FOLDER / "twice"
    create_teams()
    service, notebook = start_service(), start_notebook()
    work = [[borrow]] * 4 + [
        [reclaim],
        [tune],
        [run_pipeline],
        [predict, service],
        [read_note, notebook],
    ]
    threads = [threading.Thread(target=repeat, args=arguments, daemon=True) for arguments in work]
    for thread in threads:
        thread.start()
    (FOLDER / "started").touch()
    while not (FOLDER / "stop").exists() and not twice.exists():
        time.sleep(0.5)
    assert not twice.exists(), twice.read_text()
    stopping.set()
    for thread in threads:
        thread.join()
    print("finished:", dict(finished))
    print("service:", dict(service.outcomes), "notebook:", dict(notebook.outcomes))
    assert not twice.exists(), twice.read_text()
    assert service.outcomes[200] >= MIN_ANSWERED_SHARE * finished["predict"]
    muster("delete", "isvc", "echo", team="vision")
    muster("delete", "notebook", "lab", team="speech")
    for team, pod in [("vision", "isvc/echo"), ("speech", "notebook/lab")]:
        muster("wait", pod, "--for=delete", team=team)
    check_ledger()


main()
