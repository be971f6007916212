"""The wire format of Protocol Buffers.

The protobuf package is not used, because each version of TensorFlow needs its own version of it.
"""

from __future__ import annotations

from collections.abc import Iterable

from .model import RequestError

_VARINT, _LENGTH = 0, 2
_FIXED_SIZES = {1: 8, 5: 4}


class Message:
    """A parsed message. Values stay bytes, so packed and unpacked fields are alike."""

    def __init__(self, data: memoryview) -> None:
        self._fields: dict[int, list[memoryview]] = {}
        start = 0
        while start < len(data):
            tag, start = _read_varint(data, start)
            if tag & 7 == _VARINT:
                end = _read_varint(data, start)[1]
            elif tag & 7 == _LENGTH:
                length, start = _read_varint(data, start)
                end = start + length
            elif tag & 7 in _FIXED_SIZES:
                end = start + _FIXED_SIZES[tag & 7]
            else:
                raise _malformed()
            if end > len(data):
                raise _malformed()
            self._fields.setdefault(tag >> 3, []).append(data[start:end])
            start = end

    def all(self, number: int) -> list[memoryview]:
        return self._fields.get(number, [])

    def joined(self, number: int) -> memoryview:
        return memoryview(b"".join(self.all(number)))

    def text(self, number: int) -> str:
        values = self.all(number)
        return str(values[-1], "utf-8", "replace") if values else ""

    def integers(self, number: int, signed: bool = True) -> list[int]:
        data, start, values = self.joined(number), 0, []
        while start < len(data):
            value, start = _read_varint(data, start)
            values.append(value - 2**64 if signed and value >= 2**63 else value)
        return values


def _malformed() -> RequestError:
    return RequestError("the message is not valid Protocol Buffers")


def _read_varint(data: memoryview, start: int) -> tuple[int, int]:
    value = 0
    for index, byte in enumerate(data[start : start + 10]):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, start + index + 1
    raise _malformed()


def _varint(value: int) -> bytes:
    value &= 2**64 - 1
    digits = bytearray()
    while value >= 0x80:
        digits.append(value & 0x7F | 0x80)
        value >>= 7
    digits.append(value)
    return bytes(digits)


def field(number: int, value: bytes | str) -> bytes:
    data = value.encode() if isinstance(value, str) else value
    return _varint(number << 3 | _LENGTH) + _varint(len(data)) + data


def integers(number: int, values: Iterable[int]) -> bytes:
    return field(number, b"".join(map(_varint, values)))


def flag(number: int) -> bytes:
    return _varint(number << 3 | _VARINT) + b"\x01"
