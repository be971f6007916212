"""Serves the folders OWNER/MODEL of a directory under the paths of Hugging Face's hub.

Usage: model_hub.py DIRECTORY PORT

`team/gated` lists a file that nobody may download, and `team/huge` one that fits on no disk.
Data sets are below `datasets/`. A repository has the commit COMMIT if its name ends in `-git`.
Downloads stop halfway while the file `paused` exists.
"""

import json
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

ROOT = Path(sys.argv[1])
COMMIT = "c0" * 20
UNAVAILABLE = {"team/gated": 10, "team/huge": 10**15}


class Hub(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        path = self.path.replace(COMMIT, "main")
        repository, _, name = path.removeprefix("/").partition("/resolve/main/")
        listed = path.removeprefix("/api/").removeprefix("models/").partition("/tree/main")[0]
        if path.endswith("-git/revision/main"):
            self.answer(200, json.dumps({"sha": COMMIT}).encode())
        elif repository in UNAVAILABLE:
            self.answer(403, b"Access to this model is restricted.")
        elif name:
            self.answer(200, (ROOT / repository / name).read_bytes())
        elif listed in UNAVAILABLE:
            self.list_files({"model.safetensors": UNAVAILABLE[listed]})
        elif (ROOT / listed).is_dir():
            self.list_files({file.name: file.stat().st_size for file in (ROOT / listed).iterdir()})
        else:
            self.answer(401, b"Invalid username or password.")

    def list_files(self, sizes: dict[str, int]) -> None:
        files = [
            {"type": "file", "path": name, "size": size, "oid": f"{name}-{size}"}
            for name, size in sorted(sizes.items())
        ]
        self.answer(200, json.dumps(files).encode())

    def answer(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body[: len(body) // 2])
        while "/resolve/" in self.path and (ROOT / "paused").exists():
            time.sleep(0.05)
        self.wfile.write(body[len(body) // 2 :])


server = ThreadingHTTPServer(("", int(sys.argv[2])), Hub)
print("The hub is ready", flush=True)
server.serve_forever()
