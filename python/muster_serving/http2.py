"""HTTP/2 connections without TLS, which carry gRPC or the HTTP API."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any, cast

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes

from . import grpc_api
from .api import Api, Request, Response, refusal
from .runner import Runner

_WINDOW_BYTES = 4 << 20
_FRAME_BYTES = 1 << 18
_MAX_STREAMS = 1000


class Http2Connection(asyncio.Protocol):
    def __init__(self, api: Api, runner: Runner) -> None:
        self._api = api
        self._runner = runner
        self._h2 = H2Connection(H2Configuration(client_side=False))
        self._incoming: dict[int, tuple[Request, bytearray]] = {}
        self._outgoing: dict[int, tuple[Response, memoryview]] = {}
        """Answers, with the part of the body that waits for the client's window."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._h2.initiate_connection()
        self._h2.update_settings(
            {
                SettingCodes.INITIAL_WINDOW_SIZE: _WINDOW_BYTES,
                SettingCodes.MAX_FRAME_SIZE: _FRAME_BYTES,
                SettingCodes.MAX_CONCURRENT_STREAMS: _MAX_STREAMS,
            }
        )
        # A client may send large frames in the same packet in which it confirms the settings.
        self._h2.max_inbound_frame_size = _FRAME_BYTES
        self._h2.increment_flow_control_window(_WINDOW_BYTES)

    def data_received(self, data: bytes) -> None:
        try:
            for event in self._h2.receive_data(data):
                self._handle(event)
        except ProtocolError:
            self._transport.write(self._h2.data_to_send())
            return self._transport.close()
        self._flush()

    def _handle(self, event: Any) -> None:
        if isinstance(event, events.RequestReceived):
            headers = cast("dict[bytes, bytes]", dict(event.headers))
            path = headers.get(b":path", b"").decode("latin-1")
            request = Request(headers[b":method"], path, headers, b"")
            self._incoming[event.stream_id] = (request, bytearray())
        elif isinstance(event, events.DataReceived):
            self._h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            self._receive(event.stream_id, event.data)
        elif isinstance(event, events.StreamEnded) and event.stream_id in self._incoming:
            request, body = self._incoming.pop(event.stream_id)
            is_grpc = grpc_api.is_grpc(request)
            handle = partial(grpc_api.handle, self._api) if is_grpc else self._api.handle
            reply = partial(self._reply, event.stream_id)
            self._runner.run(handle, request._replace(body=bytes(body)), reply)
        elif isinstance(event, events.StreamReset):
            self._incoming.pop(event.stream_id, None)
            self._outgoing.pop(event.stream_id, None)

    def _receive(self, stream: int, data: bytes) -> None:
        if stream not in self._incoming:
            return
        request, body = self._incoming[stream]
        body.extend(data)
        if len(body) > self._api.max_body_bytes:
            del self._incoming[stream]
            refuse = grpc_api.refusal if grpc_api.is_grpc(request) else refusal
            self._reply(stream, refuse(self._api.too_large()))

    def _reply(self, stream: int, response: Response) -> None:
        # The client may have cancelled the request.
        with suppress(ProtocolError):
            headers = [(b":status", b"%d" % response.status), *response.headers]
            self._h2.send_headers(stream, headers, end_stream=not response.body)
            if response.body:
                self._outgoing[stream] = (response, memoryview(response.body))
        self._flush()

    def _flush(self) -> None:
        for stream in list(self._outgoing):
            with suppress(ProtocolError):
                self._send_body(stream, *self._outgoing.pop(stream))
        if not self._transport.is_closing() and (data := self._h2.data_to_send()):
            self._transport.write(data)

    def _send_body(self, stream: int, response: Response, rest: memoryview) -> None:
        while rest:
            size = min(self._h2.local_flow_control_window(stream), self._h2.max_outbound_frame_size)
            if size <= 0:
                self._outgoing[stream] = (response, rest)
                return
            self._h2.send_data(stream, bytes(rest[:size]))
            rest = rest[size:]
        if response.trailers:
            self._h2.send_headers(stream, response.trailers, end_stream=True)
        else:
            self._h2.end_stream(stream)
