"""A model server for the gateway's tests. Its responses say what it has seen.

With `--predictor_host` it is a transformer, and passes each request on.
"""

import base64
import hashlib
import json
import os
import sys
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, urlsplit

WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
VERSION = os.environ.get("VERSION", "1")
LOCK = threading.Lock()
EVENTS: list[dict[str, str]] = []
FIRST_CUT = threading.Semaphore(1)
active = 0


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, format: str, *args: Any) -> None:
        pass

    def reply(self, value: Any, status: int = 200) -> None:
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        if self.headers["Upgrade"]:
            self.echo_bytes()
        elif self.path == "/stream":
            self.stream()
        else:
            self.reply({"path": self.path, "headers": dict(self.headers), "events": EVENTS})

    def echo_bytes(self) -> None:
        digest = hashlib.sha1((self.headers["Sec-WebSocket-Key"] + WEBSOCKET_GUID).encode())
        self.send_response(101)
        self.send_header("Connection", "Upgrade")
        self.send_header("Upgrade", "websocket")
        self.send_header("Sec-WebSocket-Accept", base64.b64encode(digest.digest()).decode())
        self.end_headers()
        while data := self.connection.recv(1024):
            self.connection.sendall(data)
        self.close_connection = True

    def stream(self) -> None:
        """Sends lines until the client leaves."""
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        while True:
            self.wfile.write(b"5\r\ntick\n\r\n")
            time.sleep(0.1)

    def do_POST(self) -> None:
        global active
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.headers["Ce-Type"]:
            EVENTS.append({**self.headers, "data": body.decode()})
            return self.reply({})
        if "--predictor_host" in sys.argv:
            host = sys.argv[sys.argv.index("--predictor_host") + 1]
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            path = self.path.replace(":explain", ":predict")
            with opener.open(f"http://{host}{path}", body) as response:
                return self.reply({**json.load(response), "through": VERSION})
        if self.path.endswith("?cut") and FIRST_CUT.acquire(blocking=False):
            # This is what a gateway sees of a server that dies between a head and its body.
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")
            self.close_connection = True
            return None
        with LOCK:
            active += 1
            seen = active
        time.sleep(float(parse_qs(urlsplit(self.path).query).get("sleep", ["0"])[0]))
        with LOCK:
            active -= 1
        try:
            predictions = [2 * number for number in json.loads(body)["instances"] if number + 1]
        except (ValueError, KeyError, TypeError) as error:
            return self.reply({"error": str(error)}, 400)
        self.reply(
            {"predictions": predictions, "pid": os.getpid(), "active": seen, "version": VERSION}
        )


class Server(ThreadingHTTPServer):
    request_queue_size = 1024

    def handle_error(self, request: Any, client_address: Any) -> None:
        pass


Server(("127.0.0.1", 8080), Handler).serve_forever()
