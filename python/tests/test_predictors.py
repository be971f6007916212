"""The model server with a user's Python file, as a process that is called over HTTP."""

import http.client
import json
import os
import socket
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

PREDICT = "/v1/models/m:predict"
INFER = "/v2/models/m/infer"


class Server:
    def __init__(self, folder, source, *arguments):
        (folder / "predictor.py").write_text(textwrap.dedent(source))
        self.socket = folder / "socket"
        variables = {
            "PYTHONPATH": str(Path(__file__).parents[1]),
            "MUSTER_ENDPOINT_SOCKET": str(self.socket),
        }
        command = ["-m", "muster_serving", "--format=python", "--model_name=m"]
        self.process = subprocess.Popen(
            [sys.executable, *command, f"--model_dir={folder}", *arguments],
            env={**os.environ, **variables},
            cwd=folder,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def __enter__(self):
        assert self.process.stdout.readline().startswith("serving m"), self.process.stderr.read()
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.communicate()

    def call(self, path, body=None):
        connection = http.client.HTTPConnection("localhost", timeout=120)
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect(str(self.socket))
        connection.request("POST" if body else "GET", path, body and json.dumps(body))
        response = connection.getresponse()
        answer = json.load(response)
        connection.close()
        return response.status, answer

    def failure(self):
        """Waits until it has failed, and returns the last line of its log."""
        log = self.process.communicate(timeout=120)[1]
        assert self.process.returncode == 1, log
        return log.splitlines()[-1]


def test_one_function_answers_v1_and_v2_on_the_thread_that_loaded_it(tmp_path):
    (tmp_path / "factor.txt").write_text("3")
    source = """
        import sys, threading
        import numpy as np
        def load(path):
            return int((path / "factor.txt").read_text()), threading.get_ident()
        def predict(model, instances, parameters):
            assert (model[1], sys.argv[1:]) == (threading.get_ident(), ["--own"])
            add = parameters.get("add", 0)
            return [{"y": np.int64(row["x"] * model[0] + add), "t": row["t"]} for row in instances]
    """
    with Server(tmp_path, source, "--own") as server:
        rows = [{"x": 2**53, "t": "a"}, {"t": "b", "x": 1}]
        answer = server.call(PREDICT, {"instances": rows, "parameters": {"add": 1}})
        expected = [{"y": 3 * 2**53 + 1, "t": "a"}, {"y": 4, "t": "b"}]
        assert answer == (200, {"predictions": expected})

        inputs = [
            {"name": "x", "datatype": "INT64", "shape": [2], "data": [2, 1]},
            {"name": "t", "datatype": "BYTES", "shape": [2], "data": ["a", "b"]},
        ]
        outputs = server.call(INFER, {"inputs": inputs})[1]["outputs"]
        assert {each["name"]: each["data"] for each in outputs} == {"y": [6, 3], "t": ["a", "b"]}
        chosen = server.call("/v1/models/m/example")[1]["chosen"]
        assert chosen == {"file": "predictor.py", "format": "python"}


def test_a_class_with_coroutines_gets_a_fetched_file_as_a_file(tmp_path):
    (tmp_path / "fetched").mkdir()
    (tmp_path / "fetched/weights").write_text("hi")
    source = """
        class Greeter:
            async def load(self, path):
                self.word = path.read_text()
            async def predict(self, instances):
                return [[self.word] * count for count in instances]
    """
    arguments = ["--predictor=predictor.py", "--model_dir=fetched", "--address_name=weights"]
    with Server(tmp_path, source, *arguments) as server:
        assert server.call(PREDICT, {"instances": [1, 2]})[1]["predictions"] == [["hi"], ["hi"] * 2]
        inputs = [{"name": "x", "datatype": "INT32", "shape": [2], "data": [1, 2]}]
        [output] = server.call(INFER, {"inputs": inputs})[1]["outputs"]
        assert output["data"] == ['["hi"]', '["hi","hi"]']


def test_an_error_in_predict_names_its_line_and_the_server_goes_on(tmp_path):
    source = """
        def predict(instances):
            return eval(instances[0])
    """
    with Server(tmp_path, source) as server:
        for expression, status, message in [
            ("int('x')", 400, "raised ValueError in predictor.py, line 3: invalid literal"),
            ("1 / 0", 500, "raised ZeroDivisionError in predictor.py, line 3"),
            ("__import__('sys').exit(3)", 500, "raised SystemExit"),
            ("object()", 500, "result is not JSON"),
        ]:
            answered, answer = server.call(PREDICT, {"instances": [expression]})
            assert answered == status and message in answer["error"], answer
        assert server.call(PREDICT, {"rows": [1]})[0] == 400
        assert server.call(PREDICT, {"instances": ["[7]"]}) == (200, {"predictions": [7]})


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("def load():\n  raise KeyError('w')", "it has no predict()"),
        ("def load(p):\n  {}['w']\ndef predict(m, x): ...", "KeyError in predictor.py, line 2"),
        ("def load(p): ...\ndef predict(m, x): ...", "load() must return one"),
        ("import not_installed", "muster serve --packages"),
        ("def predict(:", "SyntaxError"),
    ],
)
def test_a_file_that_cannot_be_loaded_says_why(tmp_path, source, message):
    assert message in Server(tmp_path, source).failure()


def test_a_load_that_hangs_ends_the_server(tmp_path):
    server = Server(tmp_path, "import threading\nthreading.Event().wait()", "--load_timeout=0.5")
    assert "after 0.5 s; the argument --load_timeout" in server.failure()


def test_a_prediction_that_hangs_is_answered_and_ends_the_server(tmp_path):
    source = "import threading\ndef predict(instances):\n  threading.Event().wait()"
    with Server(tmp_path, source, "--predict_timeout=0.5") as server:
        status, answer = server.call(PREDICT, {"instances": [1]})
        assert status == 504 and "--predict_timeout" in answer["error"], answer
        assert server.failure() == answer["error"]


def test_probes_are_answered_during_a_prediction(tmp_path):
    os.mkfifo(tmp_path / "gate")
    source = "def predict(instances):\n  return open('gate').read()"
    with Server(tmp_path, source) as server, ThreadPoolExecutor() as pool:
        prediction = pool.submit(server.call, PREDICT, {"instances": [1]})
        with open(tmp_path / "gate", "w") as gate:
            assert server.call("/v2/health/ready") == (200, {"ready": True})
            gate.write("open")
        assert prediction.result() == (200, {"predictions": "open"})


def test_files_in_the_working_directory_do_not_hide_the_modules_of_the_server(tmp_path):
    for name in ["queue", "orjson"]:
        (tmp_path / f"{name}.py").write_text("raise RuntimeError('hidden')")
    with Server(tmp_path, "def predict(instances): return instances") as server:
        assert server.call(PREDICT, {"instances": [1]}) == (200, {"predictions": [1]})
