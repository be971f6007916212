"""An installed package that does on import what real ones do, and what a fork could not keep."""

import atexit
import os
import random
import shutil
import sys
import tempfile
import threading
import time

time.sleep(0.3)
print("the package says hello")
KILLS_BEFORE_IMPORT = sum(name.startswith("killed-") for name in os.listdir())
VERSION = 1

# Lightning reads the rank, tqdm looks at all variables, and wandb makes a temporary folder.
RANK = os.environ["RANK"]
PROGRAM = [sys.argv[0], sys.modules["__main__"].__file__]
OPTIONS = {name: value for name, value in os.environ.items() if name.startswith("SLOW_")}
FOLDER = tempfile.mkdtemp("slow-package")
atexit.register(shutil.rmtree, FOLDER)
GENERATOR = random.Random()
LOG = os.fdopen(os.dup(2), "w", buffering=1)
THREAD = threading.Thread(target=threading.Event().wait, daemon=True)
THREAD.start()
os.environ["SET_BY_IMPORT"] = "1"

if os.path.exists("settings"):
    with open("settings") as settings:
        exec(settings.read())
