"""Describes the packages of this Python environment as JSON, for nodes that do not share it.

The first argument is the folder that is sent to the nodes. With `--own` after it, only the packages
that were added on top of a notebook's environment are listed. `frozen.rs` documents the output.
"""

from __future__ import annotations

import json
import mmap
import os
import re
import site
import sys
from importlib import metadata
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlparse

# A node replaces this with the path of its copy of the folder.
FOLDER_PLACEHOLDER = "@MUSTER-FOLDER@"
ALWAYS_PRESENT = re.compile(r"pip|distribute|pkg-resources")
# The node chooses a build of torch for its driver, and that build requires its own.
GPU_LIBRARIES = re.compile(r"triton|pytorch-triton.*|nvidia-.*|cuda-.*")
# The labels of the builds that are published for each kind of GPU, and for none.
GPU_BUILD = re.compile(r"cu\d+|rocm[\d.]+")
PUBLISHED_BUILD = re.compile(rf"{GPU_BUILD.pattern}|cpu|xpu")
# An extension that links to these can be built only where torch or CUDA's toolkit is installed.
TORCH_LIBRARY = re.compile(rb"\0lib(c10|torch\w*)\.so\0")
CUDA_LIBRARY = re.compile(rb"\0lib(cuda|cudart|cublas)\.so\.\d+\0")
# These are published only as source, whose build downloads a wheel for the installed torch.
FETCHED_BY_SETUP = re.compile(r"flash-attn|mamba-ssm|causal-conv1d")
# These manage or accelerate a conda installation, and most are not on a package index.
CONDA_TOOLS = re.compile(r"(ana)?conda(-.*)?|(lib)?mamba(py)?|menuinst|pycosat|mkl-.*|gmpy2")
# The files through which a layer and a notebook's home see the packages below them.
LAYER_MARKERS = ("_muster_below.pth", "zz-muster.pth")
SCRIPT = """#!/usr/bin/env python3
import sys
from importlib.metadata import EntryPoint

if __name__ == "__main__":
    sys.exit(EntryPoint({name!r}, {value!r}, "console_scripts").load()())
"""


def normalize(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def gpu_libraries_of_torch(packages: dict[str, metadata.Distribution]) -> set[str]:
    found: set[str] = set()
    pending = ["torch"]
    while pending:
        parent = pending.pop()
        for requirement in (packages[parent].requires or []) if parent in packages else []:
            name = normalize(re.split(r"[^\w.-]", requirement)[0])
            is_optional = parent == "torch" and "extra ==" in requirement
            if GPU_LIBRARIES.fullmatch(name) and name not in found and not is_optional:
                found.add(name)
                pending.append(name)
    return found


def label_of(package: metadata.Distribution) -> str:
    """Returns the `cu126` of version `2.14.0+cu126`."""
    return package.version.partition("+")[2]


def binaries_of(package: metadata.Distribution) -> list[Path]:
    files = (file for file in package.files or [] if ".so" in file.suffixes)
    paths = (Path(str(package.locate_file(file))) for file in files)
    return [path for path in paths if path.is_file() and path.stat().st_size > 0]


def contains(package: metadata.Distribution, pattern: re.Pattern[bytes]) -> bool:
    for path in binaries_of(package):
        with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as content:
            if pattern.search(content):
                return True
    return False


def is_own_build(package: metadata.Distribution, torch: metadata.Distribution | None) -> bool:
    """Returns whether a node could not get an equivalent package by its name and version.

    Other extensions that were built here are installed by name, because they may link to libraries
    that only this machine has.
    """
    label = label_of(package)
    comes_with_torch = torch is not None and label != "" and label == label_of(torch)
    if package is torch or comes_with_torch or PUBLISHED_BUILD.fullmatch(label):
        return False
    if label:
        is_pure = bool(package.files) and not binaries_of(package)
        return is_pure or contains(package, TORCH_LIBRARY) or contains(package, CUDA_LIBRARY)

    # An index has only portable wheels, but those of torchvision and vLLM keep this tag inside.
    has_local_tag = re.search(r"^Tag: .*-linux_\w+$", package.read_text("WHEEL") or "", re.M)
    if torch is None or not has_local_tag:
        return False
    # The checks in torch's headers leave their paths in an extension.
    headers = re.compile(re.escape(os.fsencode(str(torch.locate_file("torch/include")))))
    name = normalize(package.metadata["Name"])
    return FETCHED_BY_SETUP.fullmatch(name) is not None or contains(package, headers)


class Listing:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.requirements: list[str] = []
        self.local: list[str] = []
        self.left_behind: list[str] = []
        self.files: dict[str, str] = {}
        self.texts: dict[str, str] = {}

    def read_conda(self) -> dict[str, str]:
        """Returns conda's version of each Python package, and notes other requested packages."""
        records = Path(sys.prefix, "conda-meta")
        history = records / "history"
        log = history.read_text(errors="replace") if history.exists() else ""
        specs = " ".join(re.findall(r"^# (?:update|install) specs: (.*)", log, re.M))
        requested = set(re.findall(r"""['"](?:[^'"]*::)?([\w.-]+)""", specs)) - {"python"}
        versions = {}
        for path in sorted(records.glob("*.json")):
            record = json.loads(path.read_bytes())
            files = "\n".join(record.get("files", []))
            names = set(re.findall(r"site-packages/([^/\n-]+)-[^/\n]*-info", files))
            versions.update({normalize(name): record["version"] for name in names})
            if files and not names and record["name"] in requested:
                self.left_behind.append(f"{record['name']} (a conda package without Python code)")
        return versions

    def add_all(self, is_own_only: bool) -> None:
        packages: dict[str, metadata.Distribution] = {}
        for package in metadata.distributions():
            # Python imports the first of several installations.
            if name := package.metadata["Name"]:
                packages.setdefault(normalize(name), package)
        conda, left_to_node = self.read_conda(), gpu_libraries_of_torch(packages)
        site_folders = [Path(path).resolve() for path in site.getsitepackages()]
        torch = packages.get("torch")
        needs_same_torch = False
        for name, package in sorted(packages.items()):
            if ALWAYS_PRESENT.fullmatch(name) or (name in left_to_node and not is_own_only):
                continue
            origin = json.loads(package.read_text("direct_url.json") or "{}")
            location = Path(str(package.locate_file(""))).resolve()
            version = package.version.split("+")[0]
            if origin.get("dir_info", {}).get("editable"):
                self.add_editable(name, package, Path(unquote(urlparse(origin["url"]).path)))
            elif location not in site_folders and location.is_relative_to(self.folder):
                # `setup.py develop` leaves the metadata next to the sources.
                self.texts[f"editable/{name}.pth"] = self.relocate(f"{location}\n", self.folder)
                self.add_scripts(name, package)
            elif any((folder / f"{name}.egg-link").exists() for folder in site_folders):
                self.add_editable(name, package, location)
            elif is_own_only:
                if any((location / marker).exists() for marker in LAYER_MARKERS):
                    self.add_installed_files(name, package, None)
            elif name in conda and (package.read_text("INSTALLER") or "").strip() != "pip":
                if CONDA_TOOLS.fullmatch(name):
                    continue
                # conda's builds may add a suffix to the version of the release, or lose it.
                is_altered = version == "0.0.0" or version.startswith(f"{conda[name]}.post")
                self.requirements.append(f"{name}=={conda[name] if is_altered else version}")
            elif origin:
                self.add_installed_files(name, package, None)
            elif is_own_build(package, torch):
                self.add_installed_files(name, package, None)
                needs_same_torch = needs_same_torch or contains(package, TORCH_LIBRARY)
            else:
                self.requirements.append(f"{name}=={version}")

        if needs_same_torch and torch is not None and GPU_BUILD.fullmatch(label_of(torch)):
            self.requirements = [
                f"torch=={torch.version}" if line.startswith("torch==") else line
                for line in self.requirements
            ]

    def add_editable(self, name: str, package: metadata.Distribution, source: Path) -> None:
        if source.resolve().is_relative_to(self.folder):
            self.add_installed_files(name, package, source)
        else:
            self.left_behind.append(f"{name} (an editable install of {source}, outside the folder)")

    def add_installed_files(
        self, name: str, package: metadata.Distribution, source: Path | None
    ) -> None:
        """Sends a package as it is installed. `source` is its project if it is editable."""
        for file in package.files or []:
            path = Path(os.path.normpath(str(package.locate_file(file))))
            # The origin may contain a login.
            if not path.is_file() or path.suffix == ".pyc" or path.name == "direct_url.json":
                continue
            if path.parent == Path(sys.prefix, "bin"):
                self.add_program(path)
            elif file.parts[0] == ".." or file.is_absolute():
                continue
            elif source and len(file.parts) == 1 and path.suffix in (".pth", ".py"):
                self.texts[f"editable/{file}"] = self.relocate(path.read_text("utf-8"), source)
            else:
                self.files[f"site-packages/{file}"] = str(path)
        self.add_scripts(name, package)

    def add_program(self, path: Path) -> None:
        with path.open("rb") as program:
            head = program.read(512)
        if head.startswith(b"#!") and os.fsencode(path.parent / "python") in head:
            body = path.read_text("utf-8").partition("\n")[2]
            self.texts[f"bin/{path.name}"] = f"#!/usr/bin/env python3\n{body}"
        else:
            self.files[f"bin/{path.name}"] = str(path)

    def add_scripts(self, name: str, package: metadata.Distribution) -> None:
        self.local.append(name)
        for entry in package.entry_points:
            if entry.group == "console_scripts" and f"bin/{entry.name}" not in self.files:
                script = SCRIPT.format(name=entry.name, value=entry.value)
                self.texts.setdefault(f"bin/{entry.name}", script)

    def relocate(self, text: str, source: Path) -> str:
        """Replaces the paths in a project by those in the node's copy."""
        copy = str(FOLDER_PLACEHOLDER / source.resolve().relative_to(self.folder))
        return text.replace(str(source), copy).replace(str(source.resolve()), copy)

    def as_json(self) -> dict[str, Any]:
        return {
            "python": f"{sys.version_info.major}.{sys.version_info.minor}",
            "requirements": self.requirements,
            "local": self.local,
            "leftBehind": self.left_behind,
            "files": self.files,
            "texts": self.texts,
        }


if __name__ == "__main__":
    listing = Listing(Path(sys.argv[1]).resolve())
    listing.add_all(is_own_only="--own" in sys.argv[2:])
    # A `.pth` file may have printed something, so the listing gets a line of its own.
    print("\n" + json.dumps(listing.as_json()))
