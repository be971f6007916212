"""model_storage.py HOST PORT: a web server and a model hub. It prints each request's path."""

import hashlib
import io
import json
import sys
import tarfile
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def archive(name, content):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as tar:
        entry = tarfile.TarInfo(name)
        entry.size = len(content)
        tar.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


LFS = {"oid": hashlib.sha256(b"from the hub").hexdigest()}
SAMPLE = json.dumps(
    [{"type": "file", "path": f"sample/{name}.csv", "size": 1} for name in "ab"]
).encode()
FILES = {
    "/model.tgz": archive("weights", b"from an archive"),
    "/escape.tgz": archive("../weights", b"outside"),
    "/private/weights": b"private",
    "/broken/weights": b"resumed after a break",
    "/large/weights": bytes(20 << 20),
    "/api/models/team/model/tree/main?recursive=true": json.dumps(
        [{"type": "file", "path": "weights", "oid": "1", "size": 12, "lfs": LFS}]
    ).encode(),
    "/api/datasets/team/rows/tree/v1/sample?recursive=true": SAMPLE,
    "/api/datasets/team/rows/tree/v1/sample?recursive=false": SAMPLE,
    "/datasets/team/rows/resolve/v1/sample/a.csv": b"1",
    "/datasets/team/rows/resolve/v1/sample/b.csv": b"2",
    "/team/model/resolve/main/weights": b"from the hub",
}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        print(self.path, flush=True)
        if self.path not in FILES:
            return self.send_error(404)
        if "private" in self.path and self.headers["X-Key"] != "open-sesame":
            return self.send_error(403)
        start = int(self.headers.get("Range", "bytes=0-")[6:-1])
        content = FILES[self.path][start:]
        self.send_response(206 if start else 200)
        self.send_header("ETag", '"1"')
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content[:8] if "broken" in self.path else content)


ThreadingHTTPServer((sys.argv[1], int(sys.argv[2])), Handler).serve_forever()
