"""Lets a step import the project's code, without hiding an installed package."""

import os
import sys

project = os.environ["MUSTER_FOLDER_COPY"]
beside = os.path.normpath(os.path.join(project, os.environ.get("MUSTER_PIPELINE_FOLDER", "")))
own = list(dict.fromkeys([beside, project]))
packaging = ("pyproject.toml", "setup.cfg", "setup.py")
if any(os.path.isfile(os.path.join(project, name)) for name in packaging):
    own.append(os.path.join(project, "src"))
sys.path[:] = [path for path in sys.path if path and path not in own] + own
