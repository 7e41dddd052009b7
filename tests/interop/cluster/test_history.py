"""Shows that the checker reports each kind of planted fault, and accepts correct histories."""

import pytest

from support.cluster.history import CORRUPT, Message, Position, Record, check_delivered, check_stored, decode, encode

# Two producers take turns.
STORED = [Record(Message("ab"[index % 2], index // 2), (7, index)) for index in range(10)]
SENT = {record.message for record in STORED}
# Receipts without positions, so that each planted fault must be found by its own rule.
RECEIPTS: dict[Message, Position | None] = dict.fromkeys(SENT)
EVERYWHERE = pytest.mark.parametrize("index", range(len(STORED)))


def kinds(problems: list[str]) -> list[str]:
    return [problem.split(":")[0] for problem in problems]


def without(index: int) -> list[Record]:
    return STORED[:index] + STORED[index + 1 :]


def swapped(index: int) -> list[Record]:
    """Swaps a record with the next or previous one of its producer."""
    records, other = list(STORED), index + 2 if index < 2 else index - 2
    records[index], records[other] = records[other], records[index]
    return records


def test_correct_history_is_accepted() -> None:
    assert check_stored(SENT, dict(STORED), STORED) == []
    assert check_delivered(STORED, STORED[:6] + STORED[2:], ordered=True) == []


@EVERYWHERE
def test_loss_is_reported_only_if_acknowledged(index: int) -> None:
    assert kinds(check_stored(SENT, RECEIPTS, without(index))) == ["lost"]
    assert check_stored(SENT, dict(without(index)), without(index)) == []


@EVERYWHERE
def test_duplicate_is_reported(index: int) -> None:
    assert kinds(check_stored(SENT, RECEIPTS, [*STORED, Record(STORED[index].message, (8, 0))])) == ["stored twice"]


@EVERYWHERE
def test_reordering_is_reported(index: int) -> None:
    assert kinds(check_stored(SENT, RECEIPTS, swapped(index))) == ["reordered"]


def test_corrupt_message_and_wrong_receipt_are_reported() -> None:
    assert kinds(check_stored(SENT, RECEIPTS, [*STORED, Record(CORRUPT, (8, 0))])) == ["stored but never sent"]
    receipts = {**RECEIPTS, STORED[3].message: (6, 3)}
    assert kinds(check_stored(SENT, receipts, STORED)) == ["not at the position in its receipt"]


@EVERYWHERE
def test_delivery_faults_are_reported(index: int) -> None:
    assert kinds(check_delivered(STORED, without(index), ordered=True)) == ["never delivered"]
    assert kinds(check_delivered(without(index), STORED, ordered=True)) == ["delivered but not stored"]
    assert kinds(check_delivered(STORED, swapped(index), ordered=True)) == ["delivered out of order"]
    assert check_delivered(STORED, swapped(index), ordered=False) == []


def test_any_change_to_a_payload_is_detected() -> None:
    payload = encode("orders", Message("a", 12), 100)
    assert len(payload) == 100
    assert decode("orders", payload) == Message("a", 12)
    assert decode("invoices", payload) == CORRUPT
    for index in range(len(payload)):
        assert decode("orders", payload[:index]) == CORRUPT
        assert decode("orders", payload[:index] + bytes([payload[index] ^ 1]) + payload[index + 1 :]) == CORRUPT
