"""The watcher reports what the broker refuses, and nothing that a client asks for."""

import struct
import unittest

from .refusals import (
    BASIC_NACK,
    CHANNEL_CLOSE,
    CONNECTION_CLOSE,
    CONNECTION_CLOSE_OK,
    FRAME_HEADER,
    METHOD_FRAME,
    PROTOCOL_HEADER,
    Refusal,
    Watcher,
)

BODY_FRAME = 3
DROPPED = Refusal("end without connection.close", ends_connection=True)


def frame(
    method: tuple[int, int], fields: bytes = b"", kind: int = METHOD_FRAME
) -> bytes:
    payload = struct.pack(">HH", *method) + fields
    return FRAME_HEADER.pack(kind, 0, len(payload)) + payload + b"\xce"


def watch(replies: bytes, greeting: bytes = PROTOCOL_HEADER) -> list[Refusal]:
    """Passes the bytes one at a time, and then lets the broker hang up."""
    refusals: list[Refusal] = []
    watcher = Watcher(refusals.append)
    for byte in greeting + b"a request":
        watcher.on_request(bytes([byte]))
    for byte in replies:
        watcher.on_reply(bytes([byte]))
    watcher.on_end(by_broker=True)
    return refusals


class WatcherTest(unittest.TestCase):
    def test_a_close_is_reported_once_with_its_reason(self) -> None:
        replies = frame(CONNECTION_CLOSE, b"\x01\x40\x04busy\0\0\0\0")
        expected = Refusal("connection.close 320 busy", ends_connection=True)
        self.assertEqual(watch(replies), [expected])

    def test_a_nack_and_a_closed_channel_leave_the_connection_open(self) -> None:
        replies = frame(BASIC_NACK) + frame(CHANNEL_CLOSE, b"\x01\x94\x04gone\0\0\0\0")
        expected = [Refusal("basic.nack"), Refusal("channel.close 404 gone"), DROPPED]
        self.assertEqual(watch(replies), expected)

    def test_a_body_is_not_taken_for_a_method(self) -> None:
        replies = frame(BASIC_NACK, kind=BODY_FRAME) + frame(CONNECTION_CLOSE_OK)
        self.assertEqual(watch(replies), [])

    def test_a_client_may_hang_up(self) -> None:
        refusals: list[Refusal] = []
        watcher = Watcher(refusals.append)
        watcher.on_request(PROTOCOL_HEADER)
        watcher.on_end(by_broker=False)
        watcher.on_end(by_broker=True)
        self.assertEqual(refusals, [])

    def test_other_protocols_are_ignored(self) -> None:
        self.assertEqual(watch(frame(BASIC_NACK), greeting=b"AMQP\0\x01\0\0"), [])
