"""Checks the JSONL files of a data set for fine-tuning, and rewrites them as plain UTF-8."""

from __future__ import annotations

import codecs
import json
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any

from ._folders import files_below

MAX_LISTED_PROBLEMS = 10


class DataError(Exception):
    """A data set cannot be used. The message lists the problems."""


def choose_columns(present: Collection[str], text_column: str = "text") -> tuple[str, ...]:
    """Returns the columns that TRL trains on, in its order of preference."""
    if "input_ids" in present:
        return ("input_ids",)
    if "prompt" in present:
        return ("prompt", "completion")
    for name in ("messages", "conversations"):
        if name in present:
            return (name,)
    return (text_column,)


def describe_missing(columns: Collection[str], present: Collection[str]) -> str | None:
    missing = [name for name in columns if name not in present]
    if not missing:
        return None
    return f"the column {missing[0]!r} is missing; it has {', '.join(present) or 'no columns'}"


def lacks_content(row: dict[str, Any]) -> bool:
    """Whether a message has no content. `datasets` gives it None if other messages have one."""
    for name in ("messages", "prompt", "completion"):
        messages = row.get(name)
        if isinstance(messages, list):
            for message in messages:
                if isinstance(message, dict) and message.get("content") is None:
                    return True
    return False


def describe_bad_length(max_length: int | None, *, is_packing: bool) -> str | None:
    if max_length is None:
        return "--packing needs a --max_length" if is_packing else None
    if max_length < 2:
        return f"--max_length={max_length} leaves no token to predict; raise it"
    return None


def read_rows(file: Path, text_column: str = "text") -> Iterator[dict[str, Any]]:
    """Yields the rows of a JSONL file. After the last one, raises `DataError` if any was bad."""
    problems: list[str] = []
    count = 0
    columns: tuple[str, ...] = ()
    for number, line in enumerate(_read_lines(file), start=1):
        if not line.strip():
            continue
        try:
            row = _parse(line)
            _check_row(row, columns or choose_columns(row, text_column), text_column)
        except DataError as error:
            count += 1
            if count <= MAX_LISTED_PROBLEMS:
                problems.append(f"{file}, line {number}: {error}")
        else:
            columns = choose_columns(row, text_column)
            yield row

    if count > MAX_LISTED_PROBLEMS:
        problems.append(f"and {count - MAX_LISTED_PROBLEMS} more lines")
    if problems:
        advice = (
            'each line must be an object with "messages", with "prompt" and "completion", '
            f'or with "{text_column}", and all lines alike'
        )
        raise DataError("\n".join([*problems, advice]))
    if not columns:
        raise DataError(f"{file} has no rows")


def copy_checked(source: Path, target: Path, text_column: str) -> None:
    """Fills a folder from which `datasets` loads a file or folder. Files other than JSONL become
    links, and a single file becomes the split `train`."""
    files = [source] if source.is_file() else _visible_files(source)
    if not files:
        raise DataError(f"{source} has no files")

    problems = []
    for file in files:
        name = f"train{''.join(file.suffixes)}" if len(files) == 1 else file.relative_to(source)
        copy = target / name
        copy.parent.mkdir(parents=True, exist_ok=True)
        if file.suffix.lower() != ".jsonl":
            copy.symlink_to(file.absolute())
            continue
        try:
            with copy.with_suffix(".jsonl").open("w", encoding="utf-8") as output:
                for row in read_rows(file, text_column):
                    output.write(json.dumps(row) + "\n")
        except DataError as error:
            problems.append(str(error))
    if problems:
        raise DataError("\n".join(problems))


def _visible_files(folder: Path) -> list[Path]:
    def is_hidden(entry: Path) -> bool:
        return entry.name.startswith(".") or entry.name == "lost+found"

    return sorted(files_below(folder, is_hidden))


def _read_lines(file: Path) -> Iterator[str]:
    with file.open("rb") as content:
        is_utf_16 = content.read(2) in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
    encoding = "utf-16" if is_utf_16 else "utf-8-sig"
    try:
        # Invalid UTF-8 is kept, so that its line can be named.
        with file.open(encoding=encoding, errors="surrogateescape", newline="\n") as lines:
            yield from lines
    except UnicodeDecodeError as error:
        raise DataError(f"{file} is damaged: {error.reason}") from None


def _parse(line: str) -> dict[str, Any]:
    try:
        row = json.loads(line.rstrip())
        json.dumps(row, ensure_ascii=False).encode()
    except json.JSONDecodeError as error:
        raise DataError(f"not JSON at character {error.colno}: {error.msg}") from None
    except UnicodeEncodeError:
        raise DataError("not UTF-8; save the file in that encoding") from None
    if not isinstance(row, dict):
        raise DataError("not a JSON object")
    return row


def _check_row(row: dict[str, Any], columns: tuple[str, ...], text_column: str) -> None:
    if missing := describe_missing(columns, row):
        raise DataError(missing)
    # TRL would read the first row's columns in every row, or prefer a column that few rows have.
    if (own := choose_columns(row, text_column)) != columns:
        raise DataError(f"it has {own[0]!r}, but the rows before it have only {columns[0]!r}")

    for name in columns:
        value = row[name]
        if not isinstance(value, (str, list)) or not value:
            raise DataError(f"{name!r} is empty, or neither a text nor a list")
        if name == "messages" and isinstance(value, str):
            raise DataError("'messages' is a text; it must be a list of messages")
        if name in ("messages", "prompt", "completion") and isinstance(value, list):
            for number, message in enumerate(value, start=1):
                if not _is_message(message):
                    raise DataError(f"message {number} of {name!r} lacks 'role' or 'content'")


def _is_message(value: Any) -> bool:
    if not isinstance(value, dict) or not isinstance(value.get("role"), str):
        return False
    return isinstance(value.get("content"), (str, list)) or bool(value.get("tool_calls"))
