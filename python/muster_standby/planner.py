"""Finds what a standby interpreter may import, and then executes that interpreter."""

from __future__ import annotations

import marshal
import os
from typing import NoReturn

from .connections import FOLDER, SHIM_SOCKET, open_socket, tell_shim
from .late_variables import with_placeholders
from .process import read, stamp
from .program import Program, UnsupportedCall, is_third_party


def become_standby(file: str, command: list[str]) -> NoReturn:
    try:
        program = Program(command[1:])
        imports = program.leading_imports()
        if not any(is_third_party(statement) for statement in imports):
            reason = f"{program.name} imports no installed package before its first other statement"
            give_up("unneeded", reason)

        plan = {
            "arguments": command[1:],
            "script": program.script,
            "imports_before_script": program.imports_before_script,
            "folders": program.own_folders,
            "imports": [tuple(statement) for statement in imports],
            "sources": {path: stamp(path) for path in program.files_read},
        }
        with open(f"{FOLDER}/{os.getpid()}.plan", "wb") as plan_file:
            marshal.dump(plan, plan_file)

        # Python may have added to `os.environ`, and the standby has to do that itself.
        entries = [entry.partition(b"=") for entry in read("/proc/self/environ").split(b"\0")[:-1]]
        variables = {os.fsdecode(name): os.fsdecode(value) for name, _, value in entries}
        os.execve(file, command, with_placeholders(variables))
    except (UnsupportedCall, OSError) as error:
        give_up("unusable", str(error))


def give_up(kind: str, reason: str) -> NoReturn:
    tell_shim(open_socket(SHIM_SOCKET), kind, reason=reason)
    os._exit(0)
