"""Finds what a standby interpreter may import, and then executes that interpreter."""

from __future__ import annotations

import os
from typing import NoReturn

from .connections import SHIM_SOCKET, open_socket, tell_shim
from .interpreter import execute
from .observer import parse_record
from .process import stamp
from .program import Program, UnsupportedCall, is_third_party


def become_standby(record: str, file: str, command: list[str]) -> NoReturn:
    """`record` is what the observer of the running process has written, if anything."""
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
            "file": file,
            "command": command,
            "changed_variables": parse_record(record),
        }
        execute(plan)
    except (UnsupportedCall, OSError) as error:
        give_up("unusable", str(error))


def give_up(kind: str, reason: str) -> NoReturn:
    tell_shim(open_socket(SHIM_SOCKET), kind, reason=reason)
    os._exit(0)
