"""How the module learns the exit code of its process."""

import pickle
import sys
import threading
from contextlib import suppress

import pytest

from muster import _selection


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
