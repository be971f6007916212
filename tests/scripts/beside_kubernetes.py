"""Sends the same requests to Muster and a real kube-apiserver, and compares the responses.

    beside_kubernetes.py KUBECTL KUBERNETES_CONFIG MUSTER_CONFIG CASES

CASES has one request per line, sent to both servers in order:
- `kubectl ...`, with its standard input after ` <<< `;
- `METHOD PATH BODY`, with the patch type after the method (`PATCH:merge`);
- `python API.CALL {ARGUMENTS}`, a call of the Python client.

After `~ `, only codes, reasons and fields are compared, because Muster words the error differently.
A line `= CASE | PATH | REASON` declares an expected difference: CASE is a regular expression for
the request, and PATH for the location in its response. Exits with 0 if nothing else differs.
"""

import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
import threading
import typing

import urllib3
from kubernetes import client, config

KUBECTL, KUBERNETES, MUSTER, CASES = sys.argv[1:]
PATCHES = {
    "merge": "application/merge-patch+json",
    "json": "application/json-patch+json",
    "strategic": "application/strategic-merge-patch+json",
    "apply": "application/apply-patch+yaml",
}
# Fields that differ between any two servers.
ALWAYS = {"uid", "creationTimestamp", "resourceVersion", "time", "deletionTimestamp", "lastTransitionTime", "continue"}
PASSING = [
    (re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}"), "UID"),
    (re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z"), "TIME"),
    (re.compile(r"127\.0\.0\.1:\d+"), "SERVER"),
    (re.compile(r"\b(\d+m)?\d+s\b( ago)?"), "AGE"),
    (re.compile(r"(resourceVersion[\"\\: ]+)\d+"), r"\1N"),
    (re.compile(r" +"), " "),
    # The two servers word field errors differently.
    (re.compile(r"((Invalid|Required|Unsupported|Duplicate) value|Forbidden|Not found)\b.*"), r"\1"),
]

WORDS = re.compile("/message$|^/stderr:")


class Side:
    """One of the two servers."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.folder = tempfile.TemporaryDirectory(prefix="beside-")
        self.home = self.folder.name
        self.api = config.new_client_from_config(path)
        self.answers: list[typing.Any] = []

    def ask(self, case: str) -> typing.Any:
        method, _, rest = case.partition(" ")
        if method == "kubectl":
            return self.kubectl(rest)
        if method == "python":
            return self.python(rest)
        path, _, body = rest.partition(" ")
        method, _, patch = method.partition(":")
        kind = PATCHES.get(patch, "application/json")
        headers = {"Content-Type": kind, "Accept": "application/json", **self.api.default_headers}
        self.api.update_params_for_auth(headers, [], ["BearerToken"])
        url = self.api.configuration.host + path
        answer = self.api.rest_client.pool_manager.request(method, url, body=body or None, headers=headers, timeout=30)
        return {"status": answer.status, "body": parsed(answer.data.decode())}

    def kubectl(self, line: str) -> typing.Any:
        line, _, given = line.partition(" <<< ")
        command = [KUBECTL, "--kubeconfig", self.path, *shlex.split(line)]
        environment = {**os.environ, "HOME": self.home}
        done = subprocess.run(command, input=given, capture_output=True, text=True, timeout=60, env=environment)
        return {"code": done.returncode, "stdout": parsed(done.stdout), "stderr": done.stderr}

    def python(self, line: str) -> typing.Any:
        name, _, arguments = line.partition(" ")
        group, _, call = name.partition(".")
        try:
            answer = getattr(getattr(client, group)(self.api), call)(**json.loads(arguments or "{}"))
            return {"answer": type(answer).__name__, "body": self.api.sanitize_for_serialization(answer)}
        except client.ApiException as error:
            return {"status": error.status, "body": parsed(error.body)}
        except ValueError as error:
            return {"error": str(error)}

    def ask_all(self, cases: list[str]) -> None:
        for case in cases:
            self.answers.append(dict(flat("", self.ask(case))))


def parsed(text: str) -> typing.Any:
    try:
        return json.loads(text)
    except ValueError:
        return text


def flat(path: str, value: typing.Any) -> typing.Iterator[tuple[str, str]]:
    """Flattens a response into its leaves, each with its path. Text is split into lines."""
    if isinstance(value, dict) and value:
        for name, inner in value.items():
            yield from [(f"{path}/{name}", "*")] if name in ALWAYS else flat(f"{path}/{name}", inner)
    elif isinstance(value, list) and value:
        for number, inner in enumerate(value):
            yield from flat(f"{path}/{number}", inner)
    elif isinstance(value, str) and "\n" in value:
        for number, line in enumerate(value.rstrip("\n").split("\n")):
            yield from flat(f"{path}:{number + 1}", line)
    else:
        text = json.dumps(value)
        for pattern, instead in PASSING:
            text = pattern.sub(instead, text)
        yield path, text


def main() -> None:
    urllib3.disable_warnings()
    with open(CASES, encoding="utf-8") as file:
        lines = [line.strip() for line in file if line.strip() and not line.startswith("#")]
    marked = [line for line in lines if not line.startswith("=")]
    cases = [line.removeprefix("~ ") for line in marked]
    reasons = [[re.compile(part.strip()) for part in line[1:].split(" | ")[:2]] for line in lines if line.startswith("=")]
    kubernetes, muster = Side(KUBERNETES), Side(MUSTER)
    threads = [threading.Thread(target=side.ask_all, args=(cases,)) for side in (kubernetes, muster)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(kubernetes.answers) == len(muster.answers) == len(cases), "every request was answered"
    used, differ = set(), 0
    for mark, case, theirs, ours in zip(marked, cases, kubernetes.answers, muster.answers):
        found = []
        for path in sorted(theirs.keys() | ours.keys()):
            is_words = mark != case and WORDS.search(path) and "/stderr" not in theirs.keys() | ours.keys()
            if theirs.get(path) == ours.get(path) or is_words:
                continue
            expected = [number for number, (on, at) in enumerate(reasons) if on.search(case) and at.search(path)]
            used.update(expected)
            if not expected:
                found.append(f"  {path}\n    Kubernetes: {theirs.get(path)}\n    Muster:     {ours.get(path)}")
        if found:
            differ += 1
            print(case, *found, sep="\n")
    for number, (on, at) in enumerate(reasons):
        if number not in used:
            differ += 1
            print(f"this difference is gone, take its line away: {on.pattern} | {at.pattern}")
    print(f"{len(cases)} requests, {differ} differ")
    sys.exit(differ > 0)


main()
