"""HTTP/1.1 connections. One that starts like HTTP/2 is handed over."""

from __future__ import annotations

import asyncio
from collections import deque
from http import HTTPStatus
from typing import cast

import httptools

from .api import Api, Request, Response, refusal
from .model import RequestError
from .runner import Runner

_HTTP2_PREFACE = b"PRI * HTTP/2.0"
_MAX_HEAD_BYTES = 1 << 20
_LINGER_SECONDS = 5
_STATUS_LINES = {s.value: f"HTTP/1.1 {s.value} {s.phrase}\r\n".encode() for s in HTTPStatus}


class Connection(asyncio.Protocol):
    def __init__(self, api: Api, runner: Runner) -> None:
        self._api = api
        self._runner = runner
        self._parser = httptools.HttpRequestParser(self)
        self._start: bytes | None = b""
        """The first bytes, until they tell the protocol."""
        self._waiting: deque[tuple[Request, bool]] = deque()
        """Complete requests, and whether the connection stays open after each."""
        self._is_answering = False
        self._error: RequestError | None = None
        self.on_message_begin()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def pause_writing(self) -> None:
        self._transport.pause_reading()

    def resume_writing(self) -> None:
        self._transport.resume_reading()

    def eof_received(self) -> bool:
        # A client may close its half before it has its answer.
        if self._waiting:
            self._waiting[-1] = (self._waiting[-1][0], False)
        return bool(self._waiting)

    def data_received(self, data: bytes) -> None:
        if self._start is not None:
            data = self._start + data
            if data.startswith(_HTTP2_PREFACE):
                return self._switch_to_http2(data)
            self._start = data if _HTTP2_PREFACE.startswith(data) else None
            if self._start is not None:
                return
        if self._error:
            return
        self._size += len(data)
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade):
            self._error = self._error or RequestError("the request is not plain HTTP/1.1")
        if self._size > _MAX_HEAD_BYTES and not self._has_head:
            self._error = RequestError("the headers are too large", 431)
        if not self._is_answering:
            self._answer_next()

    def _switch_to_http2(self, data: bytes) -> None:
        # Most replicas never need this import.
        from .http2 import Http2Connection

        connection = Http2Connection(self._api, self._runner)
        self._transport.set_protocol(connection)
        connection.connection_made(self._transport)
        connection.data_received(data)

    def on_message_begin(self) -> None:
        self._url = b""
        self._headers: dict[bytes, bytes] = {}
        self._chunks: list[bytes] = []
        self._size = self._body_size = 0
        self._has_head = False

    def on_url(self, url: bytes) -> None:
        self._url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.lower()] = value.strip()

    def on_headers_complete(self) -> None:
        self._has_head = True
        self._check_size(int(self._headers.get(b"content-length", 0)))
        if b"expect" in self._headers and not self._waiting:
            self._transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")

    def on_body(self, chunk: bytes) -> None:
        self._body_size += len(chunk)
        self._check_size(self._body_size)
        self._chunks.append(chunk)

    def _check_size(self, size: int) -> None:
        if size > self._api.max_body_bytes:
            self._chunks.clear()
            self._error = self._api.too_large()
            raise self._error

    def on_message_complete(self) -> None:
        path, body = self._url.decode("latin-1"), b"".join(self._chunks)
        self._chunks.clear()
        request = Request(self._parser.get_method(), path, self._headers, body)
        self._waiting.append((request, self._parser.should_keep_alive()))

    def _answer_next(self) -> None:
        while self._waiting and not self._is_answering:
            self._is_answering = self._is_in_loop = True
            self._runner.run(self._api.handle, self._waiting[0][0], self._reply)
            self._is_in_loop = False
        if self._error and not self._is_answering and not self._transport.is_closing():
            self._send(refusal(self._error), has_body=True, stays_open=False)
            # Closing at once would reset a client that is still sending, and lose the answer.
            self._transport.write_eof()
            asyncio.get_running_loop().call_later(_LINGER_SECONDS, self._transport.close)

    def _reply(self, response: Response) -> None:
        request, stays_open = self._waiting.popleft()
        self._is_answering = False
        if self._transport.is_closing():
            return self._waiting.clear()
        self._send(response, request.method != b"HEAD", stays_open)
        if not stays_open:
            self._waiting.clear()
            self._transport.close()
        elif not self._is_in_loop:
            self._answer_next()

    def _send(self, response: Response, has_body: bool, stays_open: bool) -> None:
        parts = [_STATUS_LINES[response.status]]
        parts += [b"%b: %b\r\n" % header for header in response.headers]
        parts.append(b"connection: keep-alive\r\n" if stays_open else b"connection: close\r\n")
        parts.append(b"content-length: %d\r\n\r\n" % len(response.body))
        if has_body:
            parts.append(response.body)
        self._transport.write(b"".join(parts))
