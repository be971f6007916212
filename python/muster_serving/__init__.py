"""Muster's model server. It speaks the V1 and V2 inference protocols over HTTP and gRPC."""

import os
import sys

# `python -m` searches the working directory first. That holds the user's files, which must not hide
# the modules that the server and the libraries import.
if sys.path and os.path.realpath(sys.path[0]) == os.getcwd():
    sys.path.append(sys.path.pop(0))
