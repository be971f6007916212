"""How the module selects the folder of its training, and learns the exit code of its process."""

import pickle
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from muster import _selection
from muster._ranks import Ranks


@pytest.fixture(autouse=True)
def restore_exit(monkeypatch):
    monkeypatch.setattr(sys, "exit", sys.exit)
    monkeypatch.setattr(_selection, "_is_watching_exit", False)
    monkeypatch.setattr(_selection, "_has_failed", False)


@pytest.mark.parametrize(
    ("arguments", "has_failed"), [((), False), ((0,), False), ((3,), True), (("",), True)]
)
def test_an_exit_is_a_failure_if_python_exits_with_another_code_than_0(arguments, has_failed):
    _selection._watch_exit()
    with pytest.raises(SystemExit) as raised:
        sys.exit(*arguments)
    assert raised.value.args == arguments
    assert _selection._has_failed == has_failed


def test_the_wrapper_of_another_library_is_still_called():
    codes = []

    def record_code(code=0):
        codes.append(code)
        raise SystemExit(code)

    sys.exit = record_code
    _selection._watch_exit()
    with pytest.raises(SystemExit):
        sys.exit(code=3)
    assert codes == [3]


def test_the_exit_of_another_thread_is_no_failure():
    def leave():
        with suppress(SystemExit):
            sys.exit(1)

    _selection._watch_exit()
    thread = threading.Thread(target=leave)
    thread.start()
    thread.join()
    assert not _selection._has_failed


def test_the_wrapper_can_be_pickled():
    _selection._watch_exit()
    assert pickle.loads(pickle.dumps(sys.exit)) is sys.exit


@pytest.mark.parametrize("rank", [0, 1])
def test_a_new_folder_exists_before_other_ranks_can_learn_of_it(rank, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    folder = tmp_path / "checkpoints"
    with socket.socket(socket.AF_UNIX) as shim, ThreadPoolExecutor() as pool:
        shim.bind("shim")
        shim.listen()
        selection = _selection.Selection("./shim", Ranks(rank=rank), None, folder)
        request = pool.submit(selection.request, 1000, may_read=False)

        with shim.accept()[0] as connection:
            assert b"select" in connection.recv(4096)
            assert folder.is_dir()
            connection.sendall(b'{"reply": "unavailable"}\n')
            request.result()
        selection.close()
