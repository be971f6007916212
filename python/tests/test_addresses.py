"""The name under which an adapter records its base model."""

from __future__ import annotations

import pytest

from muster._addresses import local_folder


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("file://base", "./base"),
        ("file://models/base", "./models/base"),
        ("file:///models/base", "/models/base"),
        ("file://base.tar.gz", None),
        ("model://base@1", None),
        ("", None),
    ],
)
def test_only_a_folder_has_a_path(address: str, expected: str | None) -> None:
    assert local_folder(address) == expected
