"""A virtual environment in the home directory, which keeps what the user installs."""

from __future__ import annotations

import json
import os
import shutil
import site
import sys
import sysconfig
from pathlib import Path

PIP_SCRIPT = '#!/bin/sh\nexec "${0%/*}/python" -m pip "$@"\n'


def prepare(home: Path, runtime: Path) -> None:
    """Creates or updates the environment, and makes kernels and terminals use it."""
    version = f"python{sysconfig.get_python_version()}"
    prefix = home / ".muster" / version
    _link_environment(prefix, prefix / "lib" / version / "site-packages")
    _write_kernel_spec(runtime / "kernels" / "python3", prefix / "bin" / "python")
    _set_pipelines_namespace(home / ".config" / "kfp" / "context.json")
    if binary := os.environ.get("MUSTER_BINARY"):
        _link(prefix / "bin" / "muster", binary)
    os.environ["VIRTUAL_ENV"] = str(prefix)
    os.environ.setdefault("SHELL", "/bin/bash" if os.path.exists("/bin/bash") else "/bin/sh")
    _prepend("PATH", prefix / "bin")
    # The server does not import the user's packages, but it finds their widgets and kernels.
    _prepend("JUPYTER_PATH", prefix / "share" / "jupyter")
    _prepend("JUPYTER_PATH", runtime)
    # Jupyter ranks this variable above the user's own settings, unless it names them too.
    _append("JUPYTER_CONFIG_PATH", Path(os.environ.get("JUPYTER_CONFIG_DIR") or home / ".jupyter"))
    # Jupyter looks only below `sys.prefix`, but packages put the files that enable their
    # extensions, templates and widgets below the prefix that they are installed in.
    for layer in _layers(version):
        _append("JUPYTER_PATH", layer / "share" / "jupyter")
        _append("JUPYTER_CONFIG_PATH", layer / "etc" / "jupyter")


def _layers(version: str) -> list[Path]:
    """Returns the prefixes of the virtual environments that this Python imports from, in order."""
    folders = (Path(folder) for folder in sys.path)
    prefixes = (
        folder.parents[2] for folder in folders if folder.match(f"lib*/{version}/site-packages")
    )
    return [prefix for prefix in dict.fromkeys(prefixes) if (prefix / "pyvenv.cfg").exists()]


def _link_environment(prefix: Path, packages: Path) -> None:
    """Points the environment to this Python and its packages, whose paths differ between starts."""
    packages.mkdir(parents=True, exist_ok=True)
    (prefix / "bin").mkdir(exist_ok=True)
    python = Path(sys.executable).resolve()
    (prefix / "pyvenv.cfg").write_text(
        f"home = {python.parent}\ninclude-system-site-packages = false\n"
    )
    lines = (f"import site; site.addsitedir({path!r})\n" for path in site.getsitepackages())
    # Files are read in the order of their names, and the user's own take precedence.
    (packages / "zz-muster.pth").write_text("".join(lines))
    for name in ("python", "python3"):
        _link(prefix / "bin" / name, str(python))
    for name in ("pip", "pip3"):
        script = prefix / "bin" / name
        if not script.exists():
            script.write_text(PIP_SCRIPT)
            script.chmod(0o770)


def _write_kernel_spec(folder: Path, python: Path) -> None:
    spec = {
        "argv": [str(python), "-m", "ipykernel_launcher", "-f", "{connection_file}"],
        "display_name": "Python 3 (ipykernel)",
        "language": "python",
        "metadata": {"debugger": True},
    }
    folder.mkdir(parents=True)
    (folder / "kernel.json").write_text(json.dumps(spec))
    for root in site.getsitepackages() + sys.path:
        for logo in Path(root, "ipykernel", "resources").glob("logo-*"):
            shutil.copyfile(logo, folder / logo.name)


def _set_pipelines_namespace(file: Path) -> None:
    namespace = os.environ.get("MUSTER_NAMESPACE")
    if namespace and not file.exists():
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(json.dumps({"namespace": namespace}))


def _link(path: Path, target: str) -> None:
    path.unlink(missing_ok=True)
    path.symlink_to(target)


def _prepend(variable: str, path: Path) -> None:
    os.environ[variable] = os.pathsep.join(filter(None, [str(path), os.environ.get(variable)]))


def _append(variable: str, path: Path) -> None:
    os.environ[variable] = os.pathsep.join(filter(None, [os.environ.get(variable), str(path)]))
