"""A slow link with an unlimited buffer, which all connections through it share."""

import socket
import threading
import time
from contextlib import suppress
from queue import SimpleQueue

from cluster import Port

from .proxy import Connection, Direction, Proxy

CHUNK_BYTES = 16384


class Link:
    def __init__(self, mbit: int, delay_ms: int) -> None:
        self.seconds_per_byte = 8 / (mbit * 1_000_000) if mbit else 0
        self.delay_seconds = delay_ms / 1000
        self.lock = threading.Lock()
        # When the link has carried all that it has taken so far.
        self.idle_at = 0.0

    def take(self, length: int, now: float) -> float:
        """Puts bytes into the link's buffer, and returns when they arrive."""
        with self.lock:
            self.idle_at = max(now, self.idle_at) + length * self.seconds_per_byte
            return self.idle_at + self.delay_seconds


class LinkConnection(Connection):
    def __init__(
        self, client: socket.socket, broker: socket.socket, link: Link
    ) -> None:
        super().__init__(client, broker)
        self.link = link

    def copy(self, source: socket.socket, sink: socket.socket, way: Direction) -> None:
        chunks: SimpleQueue[tuple[float, bytes]] = SimpleQueue()
        threading.Thread(target=self.fill, args=(source, chunks), daemon=True).start()

        # A failed write leaves the other direction alone, which may still hold the last
        # bytes of a node that has stopped.
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                arrival, data = chunks.get()
                time.sleep(max(0, arrival - time.monotonic()))
                if not data:
                    break
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    def fill(
        self, source: socket.socket, chunks: SimpleQueue[tuple[float, bytes]]
    ) -> None:
        """Queues each chunk with the time of its arrival, and an empty one at the end."""
        with suppress(OSError):
            while data := source.recv(CHUNK_BYTES):
                chunks.put((self.link.take(len(data), time.monotonic()), data))
        chunks.put((self.link.take(0, time.monotonic()), b""))


class LinkProxy(Proxy):
    """An address that leads to a node over the link."""

    def __init__(self, link: Link) -> None:
        super().__init__()
        self.link = link

    def join(
        self, client: socket.socket, broker: socket.socket, target: Port
    ) -> Connection:
        return LinkConnection(client, broker, self.link)
