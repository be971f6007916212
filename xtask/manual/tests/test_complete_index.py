"""Builds a small manual with the hook that checks its index."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

CONFIGURATION = f"""
site_name: Test
hooks: [{Path(__file__).resolve().parents[1] / "complete_index.py"}]
"""
PAGES = {
    "index.md": "[guide](guides/listed.md#start) [errors](errors/README.md)",
    "guides/listed.md": "# Start",
    "errors/README.md": "[M1](M1.md)",
    "errors/M1.md": "",
}


class CompleteIndex(unittest.TestCase):
    def build(self, pages):
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (root / "mkdocs.yml").write_text(CONFIGURATION)
        for name, text in pages.items():
            page = root / "docs" / name
            page.parent.mkdir(parents=True, exist_ok=True)
            page.write_text(text)
        command = [sys.executable, "-m", "mkdocs", "build", "--strict"]
        return subprocess.run(command, cwd=root, capture_output=True, text=True)

    def test_a_complete_index_passes(self):
        result = self.build(PAGES)
        self.assertEqual(result.returncode, 0, result.stderr)

    def test_each_omitted_page_is_reported_and_fails_the_build(self):
        omitted = ["errors/M2.md", "guides/omitted.md", "records/README.md"]
        result = self.build(PAGES | dict.fromkeys(omitted, ""))
        self.assertNotEqual(result.returncode, 0)
        warnings = [line for line in result.stderr.splitlines() if "WARNING" in line]
        self.assertEqual([line.split()[-1] for line in warnings], omitted)
