"""The observer of a run in place, in a real Python."""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

SOURCES = Path(__file__).parents[1] / "_muster_hooks"
# The observer relies on details of CPython, so try each new version with this variable.
PYTHON = os.environ.get("MUSTER_TEST_PYTHON", sys.executable)


class Run:
    def __init__(self, root):
        self.project = root.resolve() / "project"
        self.folder = root / "training"
        self.opened = self.folder / "opened"
        self.project.mkdir()
        self.opened.mkdir(parents=True)
        shutil.copy(SOURCES / "sitecustomize.py", self.folder)
        shutil.copytree(SOURCES, self.folder / SOURCES.name)

    def start(self, program, since_ns=None, arguments=("-c",)):
        """Returns the output, and the records of the journal by their kind and path."""
        since_ns = time.time_ns() if since_ns is None else since_ns
        (self.opened / "scope").write_text(f"{since_ns}\0.py .json\0{self.project}")
        (self.opened / "journal").write_text("")
        output = subprocess.check_output(
            [PYTHON, *arguments, program],
            cwd=self.project,
            env={"PYTHONPATH": str(self.folder)},
            stderr=subprocess.STDOUT,
            text=True,
        )
        records = (self.opened / "journal").read_text().split("\0")[1:-1]
        fields = [record.split(" ", 2) for record in records]
        details = {(kind, os.path.relpath(path, self.project)): it for kind, it, path in fields}
        closings = [key for key in details if key[0] in ("close", "reopen")]
        self.closings = {key: details.pop(key) for key in closings}
        return output, details


@pytest.fixture
def run(tmp_path):
    return Run(tmp_path)


def test_the_program_sees_no_module_and_its_own_errors(run):
    program = """
import sys
print([name for name in sys.modules if "muster" in name or name == "sitecustomize"])
for path in ["missing.json", "\\0.json", 99]:
    try:
        open(path)
    except Exception as error:
        print(type(error).__name__)
"""
    assert run.start(program) == ("[]\nFileNotFoundError\nValueError\nOSError\n", {})


def test_a_changed_source_is_copied_also_through_a_link_and_bytecode(run):
    (run.project / "a b.json").write_text("{}")
    (run.project / "config.json").symlink_to("a b.json")
    (run.project / "rows.csv").write_text("1")
    (run.project / "model.py").write_text("SIZE = 1")
    program = "import model; open('config.json'); open('rows.csv')"
    assert run.start(program)[1] == {("read", "model.py"): "", ("read", "a b.json"): ""}

    _, records = run.start(program, since_ns=0)
    assert (run.opened / records["read", "model.py"]).read_text() == "SIZE = 1"
    assert (run.opened / records["read", "a b.json"]).read_text() == "{}"


def test_bytecode_that_hides_an_edit_leaves_the_version_unknown(run):
    module = run.project / "model.py"
    second = 1_000_000_000 * 10**9
    module.write_text("SIZE = 1")
    os.utime(module, ns=(second, second))
    run.start("import model")
    [bytecode] = (run.project / "__pycache__").iterdir()
    os.utime(bytecode, ns=(second, second + 10**6))
    module.write_text("SIZE = 2")
    os.utime(module, ns=(second, second + 10**8))

    output, records = run.start("import model; print(model.SIZE)")
    assert output == "1\n"
    assert records["read", "model.py"] != ""
    assert not (run.opened / records["read", "model.py"]).exists()


def test_writes_are_told_from_appends_and_include_renames(run):
    program = "import os; open('log', 'a'); open('new', 'wb'); os.replace('new', 'best.pt')"
    assert set(run.start(program)[1]) == {("append", "log"), ("write", "new"), ("write", "best.pt")}


def test_writes_outside_the_project_are_noted_except_in_caches(run):
    (run.project.parent / "disk" / "hub_cache").mkdir(parents=True)
    (run.project / "out").symlink_to("../disk")
    program = "open('out/model.pt', 'w'); open('out/hub_cache/blob', 'w'); open('/dev/null', 'w')"
    assert list(run.start(program)[1]) == [("write", "../disk/model.pt")]


def test_the_files_of_a_data_set_leave_room_for_other_inputs(run):
    (run.project / "images").mkdir()
    names = [f"images/{number}.png" for number in range(300)] + ["labels.csv"]
    for name in names:
        (run.project / name).write_text("abc")
    run.start(f"for name in {names} * 2 + ['/etc/passwd']: open(name).close()")
    notes = [note.split(" ") for note in (run.opened / "inputs").read_text().split("\0")[:-1]]
    expected = [("3", str(run.project / name)) for name in names[:10] + names[-1:]]
    assert [(size, path) for size, _, _, path in notes] == expected


PRELUDE = """
import ctypes, importlib.util, io, os, pathlib, posix, runpy, shutil, subprocess, sys, tempfile
import _io
folder = os.open("sub", os.O_RDONLY)
class Subclass(io.FileIO):
    def __init__(self, path):
        self.name = path
        super().__init__(path)
def in_fork(work):
    if os.fork() == 0:
        work()
        os._exit(0)
    os.wait()
"""
READS = [
    "open(PATH)",
    "open(PATH.encode())",
    "open(PATH, 'r+')",
    "_io.open(PATH)",
    "io.FileIO(pathlib.Path(PATH))",
    "Subclass(PATH)",
    "io.open_code(os.path.abspath(PATH))",
    "os.open(PATH, os.O_RDONLY)",
    "posix.open(path=NAME, flags=os.O_RDONLY, dir_fd=folder)",
    "open(NAME, opener=lambda name, flags: os.open(name, flags, dir_fd=folder))",
    "pathlib.Path(PATH).read_text()",
    "runpy.run_path(PATH)",
    "shutil.copy(PATH, 'copy')",
    "ctypes.pythonapi.PyFile_OpenCode.restype = ctypes.py_object; "
    "ctypes.pythonapi.PyFile_OpenCode(PATH.encode())",
    "subprocess.run([sys.executable, PATH])",
    "in_fork(lambda: open(PATH))",
]
WRITES = [
    "open(PATH, 'w')",
    "open(PATH, 'w+')",
    "io.FileIO(PATH, 'w')",
    "os.open(NAME, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, dir_fd=folder)",
    "pathlib.Path(PATH).write_text('')",
    "shutil.copy('/etc/passwd', PATH)",
    "shutil.move(temporary(), PATH)",
    "os.rename(temporary(), PATH)",
    "os.replace(src=temporary(), dst=NAME, dst_dir_fd=folder)",
    "pathlib.Path(temporary()).replace(PATH)",
    "os.symlink('.', 'link'); os.replace('link', PATH)",
    "in_fork(lambda: open(PATH, 'w'))",
]


def program_of(statements):
    """Each statement gets a file of its own."""
    lines = [
        f"NAME = '{index}.json'; PATH = 'sub/' + NAME; {it}" for index, it in enumerate(statements)
    ]
    return PRELUDE + "\n".join(lines)


def unnoted(statements, kind, records):
    return [it for index, it in enumerate(statements) if (kind, f"sub/{index}.json") not in records]


def test_every_way_to_read_a_file_is_noted(run):
    (run.project / "sub").mkdir()
    for index in range(len(READS)):
        (run.project / "sub" / f"{index}.json").write_text("{}")
    assert unnoted(READS, "read", run.start(program_of(READS))[1]) == []


def test_every_way_to_write_a_file_is_noted(run):
    (run.project / "sub").mkdir()
    temporary = "def temporary(): return tempfile.NamedTemporaryFile(dir='.', delete=False).name\n"
    unnamed = "\ntempfile.TemporaryFile(dir='.')"
    _, records = run.start(temporary + program_of(WRITES) + unnamed)
    assert unnoted(WRITES, "write", records) == []
    # A record of a folder would make all of its files outputs.
    assert [key for key in records if key[0] == "read" or key[1] in (".", "sub")] == []


def test_a_link_to_a_pipe_is_no_output(run):
    (run.project / "log").symlink_to("/dev/stdout")
    assert run.start("open('log', 'w').write('text')") == ("text", {})


def test_the_script_is_noted(run):
    (run.project / "train.py").write_text("")
    assert run.start("train.py", arguments=())[1] == {("read", "train.py"): ""}
    assert run.start("train", arguments=["-m"])[1] == {("read", "train.py"): ""}


FREEZE = f"""
import gc, sys
sys.path.append({str(SOURCES.with_name("muster_warm"))!r})
frozen = __import__("_warm_importer").namespaces_with_os_functions()
gc.freeze()
"""


@pytest.mark.parametrize("preparation", ["frozen = ()", FREEZE], ids=["fresh", "warm"])
def test_names_that_were_bound_before_the_start_are_watched(run, preparation):
    (run.folder / "sitecustomize.py").unlink()
    program = f"""
import os, pathlib, pickle
from os import replace as move
class Files:
    create = os.open
{preparation}
__import__("_muster_hooks").start_observers({str(run.folder)!r}, frozen)
Files().create("a", os.O_WRONLY | os.O_CREAT)
pickle.loads(pickle.dumps(move))("a", "b")
pathlib.Path("b").rename("c")
"""
    assert list(run.start(program)[1]) == [("append", "a"), ("write", "b"), ("write", "c")]


def test_the_program_cannot_tell_that_it_is_observed(run):
    program = """
import copy, inspect, io, os, pickle, posix, shutil, sys, traceback, warnings
from unittest import mock

for function in [open, os.open, os.rename, os.replace, os.chdir]:
    holder = type("Holder", (), {"function": function})()
    print(function, function.__name__, function.__qualname__, function.__module__, function.__doc__)
    print(inspect.signature(function), inspect.isbuiltin(function), pickle.dumps(function))
    print(holder.function is function, copy.deepcopy(function) is function)
    print(function in os.supports_dir_fd, function in os.supports_fd)
    try:
        function()
    except TypeError as error:
        print(error)
print(os.open is posix.open, shutil.rmtree.avoids_symlink_attacks)

with mock.patch("builtins.open", mock.mock_open(read_data="text")):
    print(open("missing").read())
with mock.patch("os.rename", autospec=True) as rename:
    os.rename("a", "b")
with mock.patch("os.open") as patched, open("file", "w") as file:
    print(file, vars(file.buffer.raw), rename.call_args, patched.call_count)
    file.buffer.raw.name = "other"
    print(file.name)
    del file.buffer.raw.name

warnings.simplefilter("always")
open("file", "rb", buffering=1)
for call in [lambda: open("missing"), lambda: os.rename("missing", "b")]:
    try:
        call()
    except OSError as error:
        frames = [it.name for it in traceback.extract_tb(error.__traceback__)]
        print(error, error.__context__, frames if sys.version_info >= (3, 11) else frames[:2])
"""
    observed, _ = run.start(program)
    (run.folder / "sitecustomize.py").unlink()
    assert observed == run.start(program)[0]


@pytest.mark.parametrize(
    ("pattern", "depth", "noted"), [("data/{}.json", 0, 100), ("data/{}/label.json", 1, 200)]
)
def test_the_labels_of_a_data_set_are_noted_as_a_whole(run, pattern, depth, noted):
    labels = [pattern.format(number) for number in range(500)]
    others = ["config.json", f"{labels[0]}.py", f"other/{labels[0]}"]
    for name in labels + others:
        (run.project / name).parent.mkdir(parents=True, exist_ok=True)
        (run.project / name).write_text("{}")
    program = f"""
import os
for name in {labels}: open(name).close()
open({labels[-1]!r}, "w")
open("data/../config.json")
open({others[1]!r})
open({labels[-2]!r})
os.chdir("other")
open({labels[0]!r})
"""
    expected = {("read", name): "" for name in labels[:noted] + others}
    _, records = run.start(program)
    assert records.pop(("write", labels[-1]))
    assert records == {**expected, ("data", "data"): f"{depth}.json"}


def test_a_source_that_is_read_often_does_not_become_data(run):
    (run.project / "config.json").write_text("{}")
    program = "for _ in range(500): open('config.json').close()"
    assert run.start(program)[1] == {("read", "config.json"): ""}


def test_a_file_is_noted_as_it_was_closed_unless_it_may_still_change(run):
    program = """
import os
open("dropped", "w").write("ab")
with open("renamed.tmp", "wb") as file:
    file.write(b"c" * 40)
os.replace("renamed.tmp", "renamed")
open("empty", "w").close()
open("log", "a").write("d")
open("mapped", "w+b").write(b"e")
for _ in range(3):
    open("often", "w").write("f")
"""
    run.start(program)
    time_ns = (run.project / "dropped").stat().st_mtime_ns
    assert run.closings.pop(("close", "dropped")) == f"{time_ns},2,6162"
    assert run.closings.pop(("close", "renamed")).endswith(",40," + "63" * 32)
    assert set(run.closings) == {("close", "renamed.tmp"), ("close", "often"), ("reopen", "often")}


def test_a_file_that_is_touched_may_change_again_but_a_copy_may_not(run):
    program = """
import pathlib, shutil
open("touched", "w").write("a")
shutil.copy2("touched", "copied")
pathlib.Path("touched").touch()
"""
    run.start(program)
    assert set(run.closings) == {("close", "touched"), ("reopen", "touched"), ("close", "copied")}


def test_a_program_that_opens_a_forbidden_version_is_ended(run):
    (run.project / "last.pt").write_text("other")
    (run.folder.parent / "forbidden").mkdir()
    version = f"5-{(run.project / 'last.pt').stat().st_mtime_ns}"
    (run.folder.parent / "forbidden" / version).write_text("not yours")
    with pytest.raises(subprocess.CalledProcessError) as ended:
        run.start("try: open('last.pt')\nexcept Exception: pass")
    assert ended.value.output == "not yours\n"
    rewrite = "open('last.pt', 'w').write('own'); print(open('last.pt').read())"
    assert run.start(rewrite)[0] == "own\n"


@pytest.mark.parametrize(("rewrites", "unmatched"), [(3, 0), (500, 1)])
def test_quick_rewrites_are_noted_up_to_a_limit(run, rewrites, unmatched):
    run.start(f"for _ in range({rewrites}): open('last.pt', 'w').write('weights')")
    kinds = [record.split(" ")[0] for record in (run.opened / "journal").read_text().split("\0")]
    opened = kinds.count("write") + kinds.count("reopen")
    assert kinds.count("close") < 110
    assert min(opened - kinds.count("close"), 1) == unmatched
