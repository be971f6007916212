"""Builds small repositories with the manual's own configuration."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
CONFIGURATION = f"""
INHERIT: {ROOT / "mkdocs.yml"}
hooks: [{ROOT / "xtask/manual/repository_links.py"}]
nav: [index.md]
"""


class RepositoryLinks(unittest.TestCase):
    def build(self, index, readme):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        files = {
            "mkdocs.yml": CONFIGURATION,
            "docs/index.md": f"# Start\n\n## `--time` & limits\n\n{index}\n",
            "README.md": f"# Read me\n\n{readme}\n",
            "examples/train.py": "marker_of_the_example = '```'\n",
        }
        for name, text in files.items():
            (self.root / name).parent.mkdir(exist_ok=True)
            (self.root / name).write_text(text)
        subprocess.run(["git", "init", "--quiet"], cwd=self.root, check=True)
        command = [sys.executable, "-m", "mkdocs", "build", "--strict"]
        return subprocess.run(command, cwd=self.root, capture_output=True, text=True)

    def test_links_lead_to_copies_and_code_is_left_alone(self):
        result = self.build(
            index="[`all`](../examples) [top](../README.md#read-me) `[a](b)`\n\n```\n[c](d)\n```",
            readme="[limits](docs/index.md#--time--limits) [manual](docs)",
        )
        self.assertEqual(result.returncode, 0, result.stderr)

        site = self.root / "target/manual"
        index = (site / "index.html").read_text()
        for expected in ['href="repository/examples.html"', "[a](b)", "[c](d)"]:
            self.assertIn(expected, index)
        example = (site / "repository/examples/train.py.html").read_text()
        self.assertIn("marker_of_the_example", example)
        self.assertNotIn("marker_of_the_example", (site / "search/search_index.json").read_text())

    def test_each_broken_link_is_reported_and_fails_the_build(self):
        result = self.build(
            index="[a](../examples/lost.py) [b](../README.md#lost-in-readme) [c](#lost-here)",
            readme="[d](lost.md) [e](docs/index.md#lost-in-index)",
        )
        self.assertNotEqual(result.returncode, 0)
        warnings = "\n".join(line for line in result.stderr.splitlines() if "WARNING" in line)
        for target in ["lost.py", "#lost-in-readme", "#lost-here", "lost.md", "#lost-in-index"]:
            self.assertIn(target, warnings)
