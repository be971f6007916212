"""model_downloads.py MUSTER CASE: runs `muster fetch-model` against a server with a fault."""

import gzip
import hashlib
import json
import pathlib
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

COMMITS = {
    "a" * 40: {"config.json": b"first " * 50, "weights": b"1" * 999},
    "b" * 40: {"weights": b"2"},
}
FIRST, SECOND = COMMITS
TEXT = b"stored compressed " * 100
STORED = gzip.compress(TEXT)


def blob_id(data):
    return hashlib.sha1(b"blob %d\0" % len(data) + data).hexdigest()


class Server(BaseHTTPRequestHandler):
    """A hub and a bucket of Google. `fault` may answer a request for a hub's file in its place."""

    main = FIRST
    fault = None
    requests = []
    tokens = 0

    def log_message(self, *arguments):
        pass

    def answer(self, status, body=b"", headers=None, sent=None):
        self.send_response(status)
        for name, value in {"Content-Length": len(body), **(headers or {})}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body[:sent])

    def send_file(self, data, headers, sent=None):
        start = int(self.headers.get("Range", "bytes=0-")[6:-1])
        if start:
            headers["Content-Range"] = f"bytes {start}-{len(data) - 1}/{len(data)}"
        self.answer(206 if start else 200, data[start:], headers, sent)

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        Server.tokens += 1
        token = {"access_token": str(Server.tokens), "expires_in": 1}
        self.answer(200, json.dumps(token).encode())

    def do_GET(self):
        parts = urllib.parse.urlsplit(self.path).path.split("/")[1:]
        if parts[0] == "bucket":
            return self.bucket()
        if parts[:2] == ["api", "models"] and parts[4] == "revision":
            return self.answer(200, json.dumps({"sha": Server.main}).encode())
        if parts[:2] == ["api", "models"]:
            listing = [
                {"type": "file", "path": name, "size": len(data), "oid": blob_id(data)}
                for name, data in COMMITS[parts[5]].items()
            ]
            return self.answer(200, json.dumps(listing).encode())

        name = parts[4]
        data = COMMITS[parts[3]][name]
        Server.requests.append((name, self.headers["Range"]))
        if not (Server.fault and Server.fault(self, name, data)):
            self.send_file(data, {"ETag": f'"{blob_id(data)}"'})

    def bucket(self):
        Server.requests.append(self.headers["Authorization"])
        if "list-type" in self.path:
            listing = (
                "<ListBucketResult><Contents><Key>model/weights</Key><ETag>1</ETag>"
                f"<Size>{len(STORED)}</Size><LastModified>2020-01-01T00:00:00Z</LastModified>"
                "</Contents></ListBucketResult>"
            )
            return self.answer(200, listing.encode())
        headers = {"ETag": "1", "Last-Modified": "Wed, 01 Jan 2020 00:00:00 GMT"}
        if "gzip" in self.headers.get("Accept-Encoding", ""):
            return self.send_file(STORED, {**headers, "Content-Encoding": "gzip"})
        # Google decompresses for other clients, and then sends no length.
        self.send_response(200)
        self.end_headers()
        self.wfile.write(TEXT)


def run(task):
    command = [sys.argv[1], "fetch-model"]
    line = json.dumps(task) + "\n"
    done = subprocess.run(command, input=line, env={}, capture_output=True, text=True)
    return json.loads(done.stdout.splitlines()[-1])


def remote(uri="hf://team/model", resolved=None, **settings):
    settings = {"HF_ENDPOINT": URL, "STORAGE_EMULATOR_HOST": URL, **settings}
    return {"uri": uri, "settings": settings, "is_for_transformers": False, "resolved": resolved}


def download(source, partial=None):
    destination = {"folder": str(FOLDER), "max_bytes": 1 << 20}
    return run({"Download": {"remote": source, "to": destination, "partial": partial}})


def files():
    return {path.name: path.read_bytes() for path in FOLDER.iterdir()}


def break_off(server, data):
    server.send_file(data, {"ETag": f'"{blob_id(data)}"'}, sent=100)
    return True


def broken_connection():
    def break_once(server, name, data):
        return not server.headers["Range"] and break_off(server, data)

    Server.fault = break_once
    assert "Done" in (report := download(remote())), report
    assert files() == COMMITS[FIRST]
    assert ("config.json", "bytes=100-") in Server.requests, Server.requests


def rate_limit():
    times = []

    def limit(server, name, data):
        times.append(time.monotonic())
        if len(times) == 1:
            server.answer(429, headers={"RateLimit": '"resolvers";r=0;t=1'})
        return len(times) == 1

    Server.fault = limit
    assert "Done" in (report := download(remote(resolved=SECOND))), report
    assert times[1] - times[0] >= 1, times


def moved_branch():
    commit = run({"List": remote()})["Done"]["resolved"]
    Server.main = SECOND
    assert download(remote(resolved=commit))["Done"]["resolved"] == FIRST
    assert files() == COMMITS[FIRST]


def damaged_file():
    Server.fault = lambda server, name, data: server.send_file(data.upper(), {}) or True
    assert "config.json changed" in download(remote())["Failed"]
    assert files() == {}


def failed_attempt():
    def refuse_the_rest(server, name, data):
        if name == "weights" and server.headers["Range"]:
            server.answer(403)
            return True
        return name == "weights" and break_off(server, data)

    version = run({"List": remote()})["Done"]["version"]
    Server.fault = refuse_the_rest
    assert "403" in download(remote(), version)["Failed"]

    Server.fault = None
    Server.requests.clear()
    assert "Done" in (report := download(remote(), version)), report
    assert files() == COMMITS[FIRST]
    assert ("weights", "bytes=100-") in Server.requests, Server.requests

    # What is left of another version is not continued.
    assert "Done" in download(remote(resolved=SECOND), version)
    assert files() == COMMITS[SECOND]


def gzip_encoding():
    assert "Done" in (report := download(remote("gs://bucket/model"))), report
    assert files() == {"weights": TEXT}


def expiring_token():
    command = ["openssl", "genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"]
    pem = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    key = json.dumps({"client_email": "a@b", "private_key": pem, "token_uri": f"{URL}/token"})
    report = download(remote("gs://bucket/model", **{"gcloud-application-credentials.json": key}))
    assert "Done" in report, report
    assert Server.requests == ["Bearer 1", "Bearer 2"], Server.requests


listener = ThreadingHTTPServer(("127.0.0.1", 0), Server)
with listener, tempfile.TemporaryDirectory() as folder:
    threading.Thread(target=listener.serve_forever, daemon=True).start()
    URL = f"http://127.0.0.1:{listener.server_port}"
    FOLDER = pathlib.Path(folder)
    globals()[sys.argv[2]]()
    listener.shutdown()
