"""Checks what a topic stores and delivers against what was sent. `test_history.py` tests it."""

import hashlib
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

# A ledger ID and an entry ID.
Position = tuple[int, int]


class Message(NamedTuple):
    """Identifies a message. Each producer numbers its messages to a topic in the order of sending."""

    producer: str
    number: int


CORRUPT = Message("(corrupt payload)", 0)


class Record(NamedTuple):
    """A message as it was read."""

    message: Message
    position: Position


def encode(topic: str, message: Message, size: int) -> bytes:
    """Returns a payload of `size` bytes, each of which depends on the topic and the message."""
    head = f"{message.producer} {message.number} {size} ".encode()
    block = hashlib.sha256(topic.encode() + head).digest()
    return (head + block * (size // len(block) + 1))[:size]


def decode(topic: str, payload: bytes) -> Message:
    """Returns the message that a payload encodes, or `CORRUPT`."""
    try:
        producer, number, size, _ = payload.split(b" ", 3)
        message = Message(producer.decode(), int(number))
        return message if int(size) == len(payload) and encode(topic, message, len(payload)) == payload else CORRUPT
    except ValueError:
        return CORRUPT


def check_stored(
    sent: Collection[Message], receipts: Mapping[Message, Position | None], stored: Sequence[Record]
) -> list[str]:
    """Returns the problems of a topic that was read from its start.

    The receipt of a message that the broker recognized as a duplicate has no position.
    """
    counts = Counter(record.message for record in stored)
    misplaced = (message for message, position in stored if receipts.get(message) not in (None, position))
    return _describe(
        {
            "lost": (message for message in receipts if message not in counts),
            "stored twice": (message for message, count in counts.items() if count > 1),
            "reordered": _out_of_order(counts),
            "stored but never sent": (message for message in counts if message not in sent),
            "not at the position in its receipt": misplaced,
        }
    )


def check_delivered(stored: Sequence[Record], delivered: Sequence[Record], ordered: bool) -> list[str]:
    """Returns the problems of what a live consumer received. Redeliveries are allowed."""
    first_deliveries = dict.fromkeys(delivered)
    known = set(stored)
    return _describe(
        {
            "never delivered": (record.message for record in stored if record not in first_deliveries),
            "delivered but not stored": (record.message for record in first_deliveries if record not in known),
            "delivered out of order": _out_of_order(record.message for record in first_deliveries) if ordered else (),
        }
    )


def _out_of_order(messages: Iterable[Message]) -> Iterable[Message]:
    highest: dict[str, int] = {}
    for message in messages:
        if message.number < highest.get(message.producer, 0):
            yield message
        else:
            highest[message.producer] = message.number


def _describe(findings: Mapping[str, Iterable[Message]]) -> list[str]:
    problems = []
    for kind, found in findings.items():
        if messages := [f"{producer}#{number}" for producer, number in found]:
            problems.append(f"{kind}: {len(messages)}, starting with {', '.join(messages[:5])}")
    return problems
