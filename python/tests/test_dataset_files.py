import json
import random
from pathlib import Path

import pytest

from muster._dataset_files import (
    DataError,
    copy_checked,
    describe_bad_length,
    lacks_content,
    read_rows,
)

ROWS = [{"text": "gr\u00fc\u00df \u2028 dich"}, {"text": "b", "id": 2}]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("separator", ["\n", "\r\n", "\r\n \r\n\n"])
def test_ordinary_files_are_read(tmp_path: Path, encoding: str, separator: str) -> None:
    file = tmp_path / "rows.jsonl"
    lines = [json.dumps(row, ensure_ascii=False) for row in ROWS]
    file.write_bytes(separator.join(lines).encode(encoding))
    assert list(read_rows(file)) == ROWS


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (b'{"text": "a"}\n\n{"text": \n[1]', ["line 3: not JSON", "line 4: not a JSON object"]),
        (b'{"prompt": "a", "answer": "b"}', ["'completion' is missing; it has prompt, answer"]),
        (b'{"question": "a"}', ["line 1: the column 'text' is missing"]),
        (b'{"text": "a"}\n{"text": "a", "prompt": "b"}', ["line 2: it has 'prompt'"]),
        (b'{"text": null}\n{"text": ""}', ["line 1: 'text' is empty", "line 2: 'text' is empty"]),
        (b'{"messages": [{"role": "user"}]}', ["message 1 of 'messages' lacks"]),
        (b'{"text": "gr\xfc\xdf"}', ["line 1: not UTF-8"]),
        (b"\r\n\n", ["has no rows"]),
        (b"x\n" * 25, ["line 10: not JSON", "and 15 more lines"]),
    ],
)
def test_every_bad_line_is_named(tmp_path: Path, content: bytes, expected: list[str]) -> None:
    file = tmp_path / "rows.jsonl"
    file.write_bytes(content)
    with pytest.raises(DataError) as error:
        list(read_rows(file))
    assert all(part in str(error.value) for part in expected), error.value


def test_a_damaged_file_is_read_or_refused(tmp_path: Path) -> None:
    generator = random.Random(0)
    row = {"messages": [{"role": "user", "content": "a"}]}
    file = tmp_path / "rows.jsonl"
    refused = 0
    for number in range(400):
        content = bytearray(
            f"{json.dumps(row)}\n{json.dumps(row)}", ["utf-8", "utf-16"][number % 2]
        )
        content[generator.randrange(len(content))] = generator.randrange(256)
        file.write_bytes(content[: generator.choice([len(content), len(content) - 1])])
        try:
            assert len(list(read_rows(file))) == 2
        except DataError:
            refused += 1
    assert 0 < refused < 400


def test_a_single_file_is_the_training_split_and_several_keep_their_names(tmp_path: Path) -> None:
    source = tmp_path / "source"
    source.mkdir()
    (source / ".source").write_text("file://test.v2.jsonl")
    (source / "test.v2.jsonl").write_text('{"text": "a"}')
    copy_checked(source, tmp_path / "one", "text")
    assert [file.name for file in (tmp_path / "one").iterdir()] == ["train.v2.jsonl"]

    (source / "train.parquet").touch()
    copy_checked(source, tmp_path / "two", "text")
    names = sorted(file.name for file in (tmp_path / "two").iterdir())
    assert names == ["test.v2.jsonl", "train.parquet"]


def test_messages_without_content_are_found_in_every_column() -> None:
    question = {"role": "user", "content": ""}
    call = {"role": "assistant", "tool_calls": [{"name": "find"}]}
    assert lacks_content({"messages": [question, call]})
    assert lacks_content({"prompt": [question], "completion": [{**call, "content": None}]})
    assert not lacks_content({"messages": [question]})
    assert not lacks_content({"prompt": "a", "completion": "b"})


def test_a_length_that_no_row_can_train_with_is_refused() -> None:
    assert all(describe_bad_length(length, is_packing=False) for length in (-1, 0, 1))
    assert describe_bad_length(None, is_packing=True)
    assert not any(describe_bad_length(length, is_packing=False) for length in (None, 2))
