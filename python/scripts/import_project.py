"""Lets a step import the project's code, without hiding an installed package."""

import os
import sys

project = os.environ["MUSTER_FOLDER_COPY"]
beside = os.path.normpath(os.path.join(project, os.environ.get("MUSTER_PIPELINE_FOLDER", "")))
own = list(dict.fromkeys([beside, project]))
sys.path[:] = [path for path in sys.path if path and path not in own] + own
