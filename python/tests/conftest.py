"""Checks that the tests import the packages under test, and not an installed or older copy.

`cargo xtask verify released-tests` adds this file to the tests of the last release.
"""

import os
import sys
from pathlib import Path

import pytest


@pytest.fixture(scope="session", autouse=True)
def packages_come_from_the_sources_under_test():
    yield
    sources = Path(os.environ.get("MUSTER_TEST_SOURCES", Path(__file__).parents[2])).resolve()
    for name, module in list(sys.modules.items()):
        if name.startswith(("muster", "_muster")) and getattr(module, "__file__", None):
            assert Path(module.__file__).resolve().is_relative_to(sources / "python"), module
