"""JupyterLab, started as in a replica: from a layer on top of the environment that has it."""

import json
import os
import signal
import socket
import subprocess
import sys
import sysconfig
import time
import venv
from http.client import HTTPConnection
from pathlib import Path

import pytest
from jupyter_core.paths import jupyter_config_path
from jupyter_server.services.config.manager import ConfigManager

from muster_notebook import _home

START_TIMEOUT_SECONDS = 180


def request(endpoint, method, path):
    connection = HTTPConnection("localhost")
    with socket.socket(socket.AF_UNIX) as connection.sock:
        connection.sock.connect(str(endpoint))
        connection.request(method, path, headers={"Cookie": "_xsrf=a", "X-XSRFToken": "a"})
        response = connection.getresponse()
        return response.status, response.read()


@pytest.fixture
def endpoint(tmp_path_factory):
    folder = tmp_path_factory.mktemp("lab")
    layer = folder / "layer"
    venv.create(layer, symlinks=True)
    [packages] = layer.glob("lib/*/site-packages")
    (packages / "environment.pth").write_text(sysconfig.get_path("purelib"))

    endpoint = folder / "socket"
    variables = {
        "HOME": str(folder),
        "PATH": os.defpath,
        "PYTHONPATH": str(Path(__file__).parents[1]),
        "PYTHONPYCACHEPREFIX": os.environ.get("PYTHONPYCACHEPREFIX", ""),
        "MUSTER_ENDPOINT_SOCKET": str(endpoint),
        "NB_PREFIX": "/",
    }
    command = [layer / "bin" / "python", "-m", "muster_notebook"]
    with subprocess.Popen(command, cwd=folder, env=variables, start_new_session=True) as server:
        try:
            wait_until_listening(server, endpoint)
            yield endpoint
        finally:
            os.killpg(server.pid, signal.SIGTERM)


def wait_until_listening(server, endpoint):
    deadline = time.monotonic() + START_TIMEOUT_SECONDS
    while True:
        with socket.socket(socket.AF_UNIX) as probe:
            if probe.connect_ex(str(endpoint)) == 0:
                return
        assert server.poll() is None, "JupyterLab has ended"
        assert time.monotonic() < deadline, "JupyterLab does not listen"
        time.sleep(0.05)


def test_the_users_settings_outrank_those_of_packages(tmp_path, monkeypatch):
    home, layer = tmp_path / "home", tmp_path / "layer"
    for folder, settings in [
        (home / ".jupyter", {"shared": "user"}),
        (layer / "etc" / "jupyter", {"shared": "package", "own": "package"}),
    ]:
        folder.mkdir(parents=True)
        (folder / "example.json").write_text(json.dumps(settings))
    (layer / "pyvenv.cfg").touch()
    packages = layer / "lib" / f"python{sysconfig.get_python_version()}" / "site-packages"
    monkeypatch.setattr(sys, "path", [*sys.path, str(packages)])
    monkeypatch.setattr(os, "environ", {"HOME": str(home)})

    _home.prepare(home, tmp_path / "runtime")

    manager = ConfigManager(read_config_path=jupyter_config_path())
    assert manager.get("example") == {"shared": "user", "own": "package"}


def test_jupyterlab_opens_a_terminal(endpoint):
    status, body = request(endpoint, "POST", "/api/terminals")
    assert status == 200, body

    name = json.loads(body)["name"]
    assert request(endpoint, "DELETE", f"/api/terminals/{name}")[0] == 204
