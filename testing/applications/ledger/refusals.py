"""Finds refusals in AMQP 0-9-1, because Celery and Spring AMQP hide them by retrying."""

import socket
import struct
from collections.abc import Callable
from dataclasses import dataclass

from cluster import Port

from .proxy import Connection, Direction, Proxy

PROTOCOL_HEADER = b"AMQP\0\0\x09\x01"
# Type, channel and size. A byte that ends the frame follows the payload.
FRAME_HEADER = struct.Struct(">BHI")
METHOD_FRAME = 1

CONNECTION_CLOSE = (10, 50)
CONNECTION_CLOSE_OK = (10, 51)
CHANNEL_CLOSE = (20, 40)
BASIC_CANCEL = (60, 30)
BASIC_NACK = (60, 120)


@dataclass(frozen=True)
class Refusal:
    text: str
    ends_connection: bool = False


class Watcher:
    """Follows one connection, and ignores it if it speaks another protocol."""

    def __init__(self, report: Callable[[Refusal], None]) -> None:
        self.report = report
        self.greeting = b""
        self.replies = bytearray()
        # Whether the end of the connection is the client's wish, or is already reported.
        self.is_closing = False

    def on_request(self, data: bytes) -> None:
        self.greeting += data[: len(PROTOCOL_HEADER) - len(self.greeting)]

    def on_reply(self, data: bytes) -> None:
        if self.greeting != PROTOCOL_HEADER:
            return

        self.replies += data
        while len(self.replies) >= FRAME_HEADER.size:
            kind, _channel, size = FRAME_HEADER.unpack_from(self.replies)
            end = FRAME_HEADER.size + size
            if len(self.replies) <= end:
                return
            if kind == METHOD_FRAME:
                self.on_method(bytes(self.replies[FRAME_HEADER.size : end]))
            del self.replies[: end + 1]

    def on_method(self, payload: bytes) -> None:
        method = struct.unpack_from(">HH", payload)
        if method in (CONNECTION_CLOSE, CONNECTION_CLOSE_OK):
            self.is_closing = True

        if method == CONNECTION_CLOSE:
            text = f"connection.close {close_reason(payload)}"
            self.report(Refusal(text, ends_connection=True))
        elif method == CHANNEL_CLOSE:
            self.report(Refusal(f"channel.close {close_reason(payload)}"))
        elif method == BASIC_CANCEL:
            self.report(Refusal("basic.cancel"))
        elif method == BASIC_NACK:
            self.report(Refusal("basic.nack"))

    def on_end(self, by_broker: bool) -> None:
        if by_broker and self.greeting == PROTOCOL_HEADER and not self.is_closing:
            self.report(Refusal("end without connection.close", ends_connection=True))
        self.is_closing = True


def close_reason(payload: bytes) -> str:
    code, length = struct.unpack_from(">HB", payload, 4)
    return f"{code} {payload[7 : 7 + length].decode(errors='replace')}"


class WatchedConnection(Connection):
    def __init__(
        self, client: socket.socket, broker: socket.socket, watcher: Watcher
    ) -> None:
        super().__init__(client, broker)
        self.watcher = watcher

    def receive(self, source: socket.socket, way: Direction) -> bytes:
        is_reply = way is Direction.TO_CLIENT
        try:
            data = super().receive(source, way)
        except OSError:
            self.watcher.on_end(by_broker=is_reply)
            raise

        if not data:
            self.watcher.on_end(by_broker=is_reply)
        elif is_reply:
            self.watcher.on_reply(data)
        else:
            self.watcher.on_request(data)
        return data

    def cut(self) -> None:
        self.watcher.on_end(by_broker=False)
        super().cut()


class WatchedProxy(Proxy):
    """Reports each refusal, with the port that it has come from."""

    def __init__(self, report: Callable[[Port, Refusal], None]) -> None:
        super().__init__()
        self.report = report

    def join(
        self, client: socket.socket, broker: socket.socket, target: Port
    ) -> Connection:
        watcher = Watcher(lambda refusal: self.report(target, refusal))
        return WatchedConnection(client, broker, watcher)
