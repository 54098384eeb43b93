"""A TCP proxy that balances connections, and cuts them on request."""

import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from enum import Flag, auto

from cluster import Port

HOST = "127.0.0.1"
OPENING_BYTES = 16_384


class Direction(Flag):
    NEITHER = 0
    TO_BROKER = auto()
    TO_CLIENT = auto()


class Connection:
    def __init__(self, client: socket.socket, broker: socket.socket) -> None:
        self.client = client
        self.broker = broker
        self.dropped = Direction.NEITHER
        # The client's first bytes, which name its destinations.
        self.opening = b""

    def run(self) -> None:
        replies = threading.Thread(
            target=self.copy,
            args=(self.broker, self.client, Direction.TO_CLIENT),
            daemon=True,
        )
        replies.start()
        self.copy(self.client, self.broker, Direction.TO_BROKER)
        replies.join()

    def copy(self, source: socket.socket, sink: socket.socket, way: Direction) -> None:
        try:
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := self.receive(source, way):
                if way is Direction.TO_BROKER:
                    self.opening += data[: OPENING_BYTES - len(self.opening)]
                if way not in self.dropped:
                    sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)
        except OSError:
            self.cut()

    def receive(self, source: socket.socket, way: Direction) -> bytes:
        return source.recv(65536)

    def mentions(self, name: str) -> bool:
        """Returns whether the client has sent this name. Core sends UTF-16."""
        return name.encode() in self.opening.replace(b"\0", b"")

    def cut(self) -> None:
        for end in (self.broker, self.client):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class Proxy:
    def __init__(self) -> None:
        self.port = Port()
        self.targets: list[Port] = []
        self.listener: socket.socket | None = None
        self.connections: set[Connection] = set()
        # Receives each connection when it has ended.
        self.on_end: Callable[[Connection], None] | None = None

    def route(self, targets: list[Port]) -> None:
        """Sets where new connections go. Without a target, the port refuses them."""
        if targets:
            self.targets = targets

        if targets and self.listener is None:
            self.listener = socket.create_server((HOST, self.port.number))
            threading.Thread(
                target=self.accept, args=[self.listener], daemon=True
            ).start()
        elif not targets and self.listener is not None:
            self.listener.shutdown(socket.SHUT_RDWR)
            self.listener = None

    def accept(self, listener: socket.socket) -> None:
        accepted = 0
        with listener, suppress(OSError):
            while True:
                client, _ = listener.accept()
                targets = self.targets
                target = targets[accepted % len(targets)]
                accepted += 1
                threading.Thread(
                    target=self.serve, args=(client, target), daemon=True
                ).start()

    def serve(self, client: socket.socket, target: Port) -> None:
        with client, socket.socket() as broker, suppress(OSError):
            broker.connect((HOST, target.number))
            connection = self.join(client, broker, target)
            self.connections.add(connection)
            connection.run()
            self.connections.remove(connection)
            if on_end := self.on_end:
                on_end(connection)

    def join(
        self, client: socket.socket, broker: socket.socket, target: Port
    ) -> Connection:
        return Connection(client, broker)

    def drop(self, direction: Direction) -> None:
        """Makes the present connections lose all further bytes in that direction."""
        for connection in self.connections.copy():
            connection.dropped = direction

    def cut(self) -> None:
        for connection in self.connections.copy():
            connection.cut()
