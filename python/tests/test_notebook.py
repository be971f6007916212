"""JupyterLab, started as in a replica: from a layer on top of the environment that has it."""

import contextlib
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

from muster_notebook import _home, _project

START_TIMEOUT_SECONDS = 180
VERSION = f"python{sysconfig.get_python_version()}"
PREFIX = f".muster/{VERSION}"
PACKAGES = f"{PREFIX}/lib/{VERSION}/site-packages"
EXTENSION = """
from tornado.web import RequestHandler

class Hello(RequestHandler):
    def get(self):
        self.finish("hello")

def _load_jupyter_server_extension(server):
    server.web_app.add_handlers(".*", [("/hello", Hello)])

def _jupyter_server_extension_points():
    return [{"module": "hello"}]
"""


def request(endpoint, method, path, headers=None):
    connection = HTTPConnection("localhost")
    with socket.socket(socket.AF_UNIX) as connection.sock:
        connection.sock.connect(str(endpoint))
        headers = {"Cookie": "_xsrf=a", "X-XSRFToken": "a", **(headers or {})}
        connection.request(method, path, headers=headers)
        response = connection.getresponse()
        return response.status, response.read()


@pytest.fixture
def home(tmp_path_factory):
    return tmp_path_factory.mktemp("lab")


@contextlib.contextmanager
def running_server(folder):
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
        "MUSTER_JOB_UID": str(folder),
        "NB_PREFIX": "/",
    }
    command = [layer / "bin" / "python", "-m", "muster_notebook"]
    with subprocess.Popen(command, cwd=folder, env=variables, start_new_session=True) as server:
        try:
            wait_until_listening(server, endpoint)
            yield endpoint
        finally:
            os.killpg(server.pid, signal.SIGTERM)


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def read(folder):
    files = (path for path in folder.rglob("*") if path.is_file() and ".muster" not in path.parts)
    return {str(path.relative_to(folder)): path.read_text() for path in files}


def as_exec(home, *command):
    """Runs a command with the variables that the shim gives to `muster exec`."""
    variables = {"HOME": str(home), **json.loads((home / "variables.json").read_text())}
    return subprocess.run(command, env=variables, capture_output=True, text=True, check=True).stdout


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


def test_a_home_of_version_0_3_keeps_its_packages_for_the_server_and_for_shells(home):
    enabled = {"ServerApp": {"jpserver_extensions": {"hello": True}}}
    files = {
        f"{PREFIX}/pyvenv.cfg": "home = /gone\ninclude-system-site-packages = false\n",
        f"{PACKAGES}/zz-muster.pth": "import site; site.addsitedir('/gone')\n",
        f"{PACKAGES}/hello.py": EXTENSION,
        f"{PREFIX}/bin/pip": _home.PIP_SCRIPT,
        f"{PREFIX}/etc/jupyter/jupyter_server_config.d/hello.json": json.dumps(enabled),
        # Neither the data of an extension nor a module of the project may confuse the server.
        f"{PREFIX}/share/jupyter/lab/extensions/hello.tgz": "",
        "json.py": "raise SystemExit",
        ".bash_profile": "export OWN=kept\n",
        "empty.ipynb": json.dumps(
            {"cells": [], "metadata": {}, "nbformat": 4, "nbformat_minor": 5}
        ),
    }
    write(home, files)
    (home / PREFIX / "bin" / "python").symlink_to("/gone/python")

    with running_server(home) as endpoint:
        assert request(endpoint, "GET", "/hello") == (200, b"hello")
        assert b"static/lab/main." in request(endpoint, "GET", "/lab")[1]
        for export in ("html", "script"):
            assert request(endpoint, "GET", f"/nbconvert/{export}/empty.ipynb")[0] == 200

        status, body = request(endpoint, "POST", "/api/terminals")
        assert status == 200, body
        assert request(endpoint, "DELETE", f"/api/terminals/{json.loads(body)['name']}")[0] == 204

        script = "python -c 'import hello, sys; print(sys.prefix)'; echo $OWN"
        assert as_exec(home, "bash", "-lc", script) == f"{home / PREFIX}\nkept\n"
        for options in ("-c", "-lc"):
            assert as_exec(home, "sh", options, script) == f"{home / PREFIX}\n\n"


def test_a_package_that_breaks_the_server_does_not_lock_its_user_out(home):
    write(home, {f"{PACKAGES}/tornado.py": "raise ImportError"})

    with running_server(home) as endpoint:
        assert request(endpoint, "GET", "/api/kernels") == (200, b"[]")


def test_an_ssh_connection_is_activity_but_no_kernel(home):
    check = ("GET", "/api/kernels", {"X-Muster-Activity": "1"})
    command = [sys.executable, "-c", "import sys; print(flush=True); sys.stdin.read()"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}

    with running_server(home) as endpoint:
        variables = {"MUSTER_JOB_UID": str(home)}
        with subprocess.Popen([*command, "ssh-server"], env=variables, **pipes) as server:
            server.stdout.readline()
            assert json.loads(request(endpoint, *check)[1]) == [{"execution_state": "busy"}]
            assert request(endpoint, "GET", "/api/kernels") == (200, b"[]")

        assert request(endpoint, *check) == (200, b"[]")
        assert "TMPDIR" not in json.loads((home / "variables.json").read_text())


def test_a_new_folder_replaces_only_what_the_user_has_not_changed(home, tmp_path):
    write(home, {"own.py": "mine"})
    first = dict.fromkeys(["own.py", "same.py", "a/updated.py", "edited.py", "deleted.py"], "1")
    write(tmp_path, {**first, ".muster-packages/bin/tool": ""})
    _project.copy(tmp_path, home, "first")
    assert read(home) == {**first, "own.py": "mine", "own.py.sent": "1"}

    write(home, {"edited.py": "mine", "same.py": "mine"})
    (home / "deleted.py").unlink()
    write(tmp_path, {"a/updated.py": "2", "edited.py": "2", "new.py": "2"})
    _project.copy(tmp_path, home, "second")

    kept = dict.fromkeys(["own.py", "same.py", "edited.py"], "mine")
    brought = dict.fromkeys(["a/updated.py", "edited.py.sent", "new.py"], "2")
    assert read(home) == {**kept, **brought, "own.py.sent": "1"}


def test_a_sent_version_is_replaced_only_until_the_user_edits_it(home, tmp_path):
    write(home, {"a.py": "mine"})
    for version in ("1", "2"):
        write(tmp_path, {"a.py": version})
        _project.copy(tmp_path, home, version)
    assert read(home) == {"a.py": "mine", "a.py.sent": "2"}

    write(home, {"a.py.sent": "merged"})
    write(tmp_path, {"a.py": "3"})
    _project.copy(tmp_path, home, "3")

    assert read(home) == {"a.py": "mine", "a.py.sent": "merged", "a.py.sent.sent": "3"}


def test_a_file_or_link_in_place_of_a_directory_does_not_stop_the_copy(home, tmp_path):
    first = tmp_path / "first"
    write(first, {"grown": "1"})
    (first / "filled").mkdir()
    _project.copy(first, home, "first")
    own = {"file": "mine", "filled/result": "mine"}
    write(home, own)
    volume = tmp_path / "volume"
    volume.mkdir()
    (home / "link").symlink_to(volume)

    second = tmp_path / "second"
    write(second, dict.fromkeys(["file/a", "filled", "grown/a", "link/a"], "2"))
    _project.copy(second, home, "second")

    brought = dict.fromkeys(["file.sent/a", "filled.sent", "grown/a", "link.sent/a"], "2")
    assert read(home) == {**own, **brought}
    assert read(volume) == {}


def test_a_sent_repository_never_replaces_that_of_the_home(home, tmp_path):
    (tmp_path / ".git").mkdir()
    for version in ("first", "second"):
        (tmp_path / ".git/HEAD").write_text(version)
        _project.copy(tmp_path, home, version)

    assert sorted(os.listdir(home / ".git")) == ["HEAD", "refs"]
    assert (home / ".git/HEAD").read_text() == "first"
