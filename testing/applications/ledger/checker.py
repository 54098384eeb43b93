"""Reads the lines of an application's ledger, and finds the violations in them."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass


@dataclass(frozen=True)
class Contract:
    """What an application may expect of its client and its mode."""

    # It sends each message on in a transaction, so its output has each exactly once.
    moves: bool = False
    # It asked for delivery without acknowledgements, so an event loses what is in flight.
    at_most_once: bool = False
    # Its client repeats an interrupted send in a way that the broker cannot recognize.
    resends: bool = False
    # Its client returns a message as unseen when the listener throws.
    releases_failures: bool = False
    # The number of message groups, if any. A message's group is its number modulo this.
    groups: int = 0
    # The number of its queues if each has one consumer and keeps its order, or else 0.
    # A message's queue is its number modulo this.
    ordered_queues: int = 0


class Ledger:
    def __init__(self, contract: Contract) -> None:
        self.contract = contract
        self.ready: set[str] = set()
        self.stopped: set[str] = set()
        self.is_in_fault = False
        self.is_calm = False

        self.started: set[str] = set()
        # The instances that have run during a fault, and the errors of all others.
        self.exposed: set[str] = set()
        self.unprovoked_errors: list[str] = []

        self.sent: set[int] = set()
        self.sent_in_calm: set[int] = set()
        self.confirmed: set[int] = set()
        # How many faults each send overlapped.
        self.interruptions: Counter[int] = Counter()

        # The keys of `received` and `output` are in the order of their first occurrence.
        self.received: Counter[int] = Counter()
        self.unflagged: Counter[int] = Counter()
        # The messages that were flagged when the application first saw them.
        self.first_flagged: set[int] = set()
        self.processed: Counter[int] = Counter()
        self.rolled_back: Counter[int] = Counter()
        self.committed: Counter[int] = Counter()
        self.damaged: set[int] = set()

        self.output: Counter[int] = Counter()
        self.dead_letters: set[int] = set()

    def add(self, line: str) -> None:
        match line.split():
            case ["sending", number]:
                self.add_send(int(number))
            case ["confirmed", number]:
                self.confirmed.add(int(number))
            case ["delivered", number]:
                self.received[int(number)] += 1
                self.unflagged[int(number)] += 1
            case ["redelivered", number]:
                if int(number) not in self.received:
                    self.first_flagged.add(int(number))
                self.received[int(number)] += 1
            case ["threw", number]:
                if self.contract.releases_failures:
                    self.unflagged[int(number)] -= 1
            case ["processed", number]:
                self.processed[int(number)] += 1
            case ["rolled-back", number]:
                self.rolled_back[int(number)] += 1
            case ["committed", number]:
                self.committed[int(number)] += 1
            case ["damaged", number]:
                self.damaged.add(int(number))
            case ["output", number]:
                self.output[int(number)] += 1
            case ["dead-letter", number]:
                self.dead_letters.add(int(number))
            case ["starting", instance]:
                self.started.add(instance)
                if self.is_in_fault:
                    self.exposed.add(instance)
            case ["error", first_word, *_]:
                if first_word.removesuffix(":") not in self.exposed:
                    self.unprovoked_errors.append(line)
            case ["ready", instance]:
                self.ready.add(instance)
            case ["stopped", instance]:
                self.stopped.add(instance)
            case ["fault", _]:
                self.is_in_fault = True
                self.exposed |= self.started - self.stopped
                self.interruptions.update(self.sent - self.confirmed)
            case ["recovered"]:
                self.is_in_fault = False
            case ["calm"]:
                self.is_calm = True
            case ["error" | "note" | "stopping", *_]:
                pass
            case _:
                raise ValueError(f"invalid ledger line {line!r}")

    def add_send(self, number: int) -> None:
        self.sent.add(number)
        if self.is_in_fault:
            self.interruptions[number] += 1
        if self.is_calm:
            self.sent_in_calm.add(number)

    def outstanding(self) -> set[int]:
        """Returns the messages that the application has yet to process."""
        owed = self.confirmed
        if self.contract.at_most_once:
            owed = owed & self.sent_in_calm
        return {n for n in owed if self.processed[n] <= self.rolled_back[n]}

    def repeated(self, counts: Counter[int]) -> set[int]:
        """Returns the messages that occur more often than the client can have sent them."""
        resends = self.interruptions if self.contract.resends else Counter()
        return {n for n, count in counts.items() if count > 1 + resends[n]}

    def overtaken(self, numbers: Iterable[int], groups: int) -> set[int]:
        """Returns the confirmed messages that follow a later one of their group or queue.

        An unconfirmed message has no place in the order, because its send may still be on
        its way when the producer continues on a new connection.
        """
        if groups == 0:
            return set()

        overtaken = set()
        highest: dict[int, int] = {}
        for number in numbers:
            group = number % groups
            highest[group] = max(number, highest.get(group, number))
            if number < highest[group]:
                overtaken.add(number)
        return overtaken & self.confirmed

    def violations(self) -> dict[str, set[int]]:
        groups = self.contract.groups
        # A redelivery may come from a lost connection, which competes with its successor.
        fresh = [number for number in self.received if number not in self.first_flagged]
        found = {
            "confirmed but not processed": self.outstanding() - self.dead_letters,
            "dead-lettered although healthy": self.dead_letters,
            "repeated without the flag": self.repeated(self.unflagged),
            "committed twice": self.repeated(self.committed),
            "never sent": {*self.received, *self.output} - self.sent,
            "damaged": self.damaged,
            "overtaken in their group": self.overtaken(self.received, groups),
            "overtaken in their queue": self.overtaken(
                fresh, self.contract.ordered_queues
            ),
        }

        # The output settles every commit that was in doubt.
        if self.contract.moves:
            due = self.confirmed - self.outstanding() - self.dead_letters
            due |= set(self.committed)
            found["processed but not moved"] = due - set(self.output)
            found["moved twice"] = {n for n, count in self.output.items() if count > 1}
            found["moved out of their group's order"] = self.overtaken(
                self.output, groups
            )

        if self.sent_in_calm.isdisjoint(self.confirmed):
            found["unconfirmed after the last event"] = self.sent_in_calm

        return {what: numbers for what, numbers in found.items() if numbers}
