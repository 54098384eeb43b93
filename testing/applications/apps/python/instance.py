"""A running producer or consumer: its settings, its business logic and its ledger."""

import os
import sys
import time
from collections.abc import Callable
from pathlib import Path

RETRY_SECONDS = 0.3
POLL_SECONDS = 0.05


class PlannedFailure(Exception):
    """Raised by a listener that fails on purpose."""


class Instance:
    def __init__(self) -> None:
        lines = Path(sys.argv[1]).read_text().splitlines()
        self.settings = dict(line.split("=", 1) for line in lines)
        self.mode = self.settings["mode"]
        self.is_producer = self.settings["role"] == "producer"
        self.destinations = self.values("destinations")
        self.failing = set(self.values("failing"))
        self.next = self.number("first")
        self.ledger = os.open(self.settings["ledger"], os.O_WRONLY | os.O_APPEND)

    def number(self, key: str) -> int:
        return int(self.settings[key])

    def flag(self, key: str) -> bool:
        return self.settings[key] == "true"

    def values(self, key: str) -> list[str]:
        return self.settings[key].split(",")

    def sleep(self, key: str) -> None:
        time.sleep(self.number(key) / 1000)

    def has_work(self) -> bool:
        has_sent_all = self.is_producer and self.next >= self.number("end")
        return not has_sent_all and os.path.exists(self.settings["run_file"])

    def begin_send(self) -> int:
        """Returns the next number. A failed send is never repeated under its number."""
        self.sleep("pause_ms")
        message = self.next
        self.next += 1
        self.record("sending", message)
        return message

    def destination(self, message: int) -> str:
        return self.destinations[message % len(self.destinations)]

    def body(self, message: int) -> str:
        is_large = message % self.number("large_every") == 1
        repeats = self.number("large_bytes") // 10 if is_large else 1
        return f"{message} " + "0123456789" * repeats

    def process(self, body: str, is_redelivered: bool) -> int:
        """Does the work that a message asks for, and returns its number."""
        message = int(body[: body.index(" ")])
        self.record("redelivered" if is_redelivered else "delivered", message)
        if body != self.body(message):
            self.record("damaged", message)

        if not is_redelivered and str(message) in self.failing:
            self.failing.remove(str(message))
            self.record("threw", message)
            raise PlannedFailure

        is_slow = self.destination(message) == self.destinations[0]
        if is_slow and os.path.exists(self.settings["slow_file"]):
            self.sleep("slow_ms")
        self.record("processed", message)
        return message

    def ready(self) -> None:
        self.record("ready", self.settings["name"])

    def record(self, what: str, subject: object) -> None:
        line = f"{time.time_ns() // 1_000_000} {what} {subject}".replace("\n", " ")
        os.write(self.ledger, f"{line}\n".encode())

    def run(self, produce: Callable[[], None], consume: Callable[[], None]) -> None:
        """Connects again after each error, for as long as there is work."""
        work = produce if self.is_producer else consume
        while self.has_work():
            try:
                work()
            except Exception as error:
                self.record("error", f"{self.settings['name']}: {error!r}")
                time.sleep(RETRY_SECONDS)

        # The driver takes any exit for a crash, and ends the process itself.
        self.record("stopped", self.settings["name"])
        sys.stdin.read()
