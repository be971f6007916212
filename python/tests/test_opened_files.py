"""The observer of a run in place, in a real Python."""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

SOURCES = Path(__file__).parents[1] / "_muster_hooks"


class Run:
    def __init__(self, root):
        self.project = root.resolve() / "project"
        self.folder = root / "training"
        self.opened = self.folder / "opened"
        self.project.mkdir()
        self.opened.mkdir(parents=True)
        shutil.copy(SOURCES / "sitecustomize.py", self.folder)
        shutil.copytree(SOURCES, self.folder / SOURCES.name)

    def start(self, program, since_ns=None):
        """Returns the output, and the records of the journal by their kind and path."""
        since_ns = time.time_ns() if since_ns is None else since_ns
        (self.opened / "scope").write_text(f"{since_ns}\0.py .json\0{self.project}")
        (self.opened / "journal").write_text("")
        output = subprocess.check_output(
            [sys.executable, "-c", program],
            cwd=self.project,
            env={"PYTHONPATH": str(self.folder)},
            stderr=subprocess.STDOUT,
            text=True,
        )
        records = (self.opened / "journal").read_text().split("\0")[1:-1]
        fields = [record.split(" ", 2) for record in records]
        details = {(kind, os.path.relpath(path, self.project)): it for kind, it, path in fields}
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
