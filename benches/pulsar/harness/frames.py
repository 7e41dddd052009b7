"""Encodes commands of the binary protocol."""

import struct


def varint(integer: int) -> bytes:
    return bytes([integer]) if integer < 128 else bytes([integer & 127 | 128]) + varint(integer >> 7)


def field(number: int, value: int | bytes) -> bytes:
    """Encodes a protobuf field."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def frame(kind: int, *fields: bytes) -> bytes:
    command = field(1, kind) + field(kind, b"".join(fields))
    return struct.pack(">II", len(command) + 4, len(command)) + command


# The fields of a CONNECT command that name the client and its version of the protocol.
CLIENT = field(1, b"benchmark") + field(4, 21)
CONNECT = frame(2, CLIENT)
