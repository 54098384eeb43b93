"""An application in a run: its producers, its consumer and its ledger file."""

import time
from pathlib import Path

from processes import Processes

from .checker import Contract, Ledger
from .clients import (
    BALANCER,
    FRAMEWORKS,
    HOST_LIST,
    JMS_FRAMEWORKS,
    RECONNECTING_URLS,
    Resend,
)
from .deployments import SPREAD_PREFIX, Deployment
from .habits import Habits
from .launcher import Launcher

# Each application has its own range of numbers, so a dead letter shows its owner.
NUMBERS_PER_APPLICATION = 10_000


def may_send_twice(habits: Habits, url_kind: str, has_one_store: bool) -> bool:
    resend = habits.client.resend_without_failover
    if url_kind in RECONNECTING_URLS:
        resend = habits.client.resend_with_failover

    is_recognized = habits.identified or (resend is Resend.NUMBERED and has_one_store)
    return resend is not Resend.NEVER and not is_recognized and habits.send_batch == 1


def producer_url_kind(habits: Habits, has_one_store: bool) -> str:
    """A mover's producer must not resend, because that would look like a double move."""
    if habits.moves and may_send_twice(habits, habits.url_kind, has_one_store):
        return HOST_LIST if HOST_LIST in habits.client.urls else BALANCER
    return habits.url_kind


def contract_of(habits: Habits, has_one_store: bool) -> Contract:
    url_kind = producer_url_kind(habits, has_one_store)
    return Contract(
        moves=habits.moves,
        releases_failures=habits.mode in habits.client.releasing_modes,
        at_most_once=habits.mode == "none",
        resends=may_send_twice(habits, url_kind, has_one_store),
        groups=habits.groups,
        ordered_queues=habits.destinations if habits.ordered else 0,
    )


def format_setting(value: object) -> str:
    if isinstance(value, list):
        return ",".join(map(str, value))
    if isinstance(value, bool):
        return str(value).lower()
    return str(value)


class Application:
    def __init__(
        self, index: int, habits: Habits, deployment: Deployment, launcher: Launcher
    ) -> None:
        self.name = f"app{index}"
        self.habits = habits
        self.launcher = launcher
        self.deployment = deployment
        self.directory = deployment.processes.directory / self.name
        self.directory.mkdir()
        self.processes = Processes(self.directory)

        first = index * NUMBERS_PER_APPLICATION
        self.numbers = range(first, first + NUMBERS_PER_APPLICATION)
        self.next_number = first
        # The numbers of the latest producer.
        self.sending = range(0)
        prefix = SPREAD_PREFIX + self.name if habits.spread else self.name
        self.destinations = [f"{prefix}-in{n}" for n in range(habits.destinations)]
        self.output = f"{prefix}-out"

        # The names of all instances so far, and of the latest one in each role.
        self.instances: list[str] = []
        self.producer = ""
        self.consumer = ""
        # What the run gave up waiting for.
        self.stall: str | None = None

        self.slow_file = self.directory / "slow"
        self.slow_file.touch()
        self.ledger = Ledger(contract_of(habits, deployment.has_one_store))
        self.ledger_file = self.directory / "ledger"
        self.ledger_file.touch()
        self.reader = self.ledger_file.open("rb", buffering=0)
        self.incomplete_line = b""

    def record(self, line: str) -> None:
        with self.ledger_file.open("a") as file:
            file.write(f"{time.time_ns() // 1_000_000} {line}\n")

    def refresh(self) -> None:
        """Reads the new lines of the ledger, and ends the processes that have stopped."""
        data = self.incomplete_line + self.reader.readall()
        *lines, self.incomplete_line = data.split(b"\n")
        for line in lines:
            _time, entry = line.decode().split(" ", 1)
            self.ledger.add(entry)

        for name in self.ledger.stopped & set(self.processes.running):
            self.processes.kill(name)

    def start_producer(self, count: int, pause_ms: int = 0) -> None:
        first = self.next_number
        self.next_number += count
        self.sending = range(first, first + count)
        self.producer = self.start(
            "producer",
            self.habits.framework,
            first=first,
            end=first + count,
            pause_ms=pause_ms,
        )

    def has_begun_sending(self) -> bool:
        return not self.ledger.confirmed.isdisjoint(self.sending)

    def start_consumer(self) -> None:
        self.consumer = self.start("consumer", self.habits.framework)

    def start_subscriber(self) -> None:
        """Starts a consumer that has subscribed when it is ready, unlike a JMS container."""
        is_jms = self.habits.framework in JMS_FRAMEWORKS
        framework = "listener" if is_jms else self.habits.framework
        self.consumer = self.start("consumer", framework, late_ms=0)

    def start(self, role: str, framework: str, **overrides: int) -> str:
        name = f"{role}{len(self.instances)}"
        self.instances.append(name)
        program = FRAMEWORKS[framework].program

        settings = self.role_settings(role)
        settings.update(overrides, name=name, role=role, run_file=self.run_file(name))
        settings.update(framework=framework, program=program)
        lines = [f"{key}={format_setting(value)}\n" for key, value in settings.items()]
        file = self.directory / f"{name}.settings"
        file.write_text("".join(lines))

        self.run_file(name).touch()
        self.record(f"starting {name}")
        self.launcher.launch(self.processes, self.habits.client.runtime, program, file)
        return name

    def role_settings(self, role: str) -> dict[str, object]:
        habits = self.habits
        url_kind = habits.url_kind
        if role == "producer":
            url_kind = producer_url_kind(habits, self.deployment.has_one_store)

        addresses = self.deployment.addresses(balanced=url_kind == BALANCER)
        url = habits.client.format_url(url_kind, addresses)
        if habits.mode == "optimized":
            url += ("&" if "?" in url else "?") + "jms.optimizeAcknowledge=true"

        return vars(habits) | {
            "client": habits.client.name,
            "url": url,
            "url_kind": url_kind,
            "client_reconnects": url_kind in RECONNECTING_URLS,
            "client_id": self.name,
            "destinations": self.destinations,
            "sources": self.destinations * habits.consumers_per_destination,
            "output": self.output,
            "first": self.numbers.start,
            "end": self.numbers.start,
            "failing": [self.numbers[offset] for offset in habits.failing],
            "ledger": self.ledger_file,
            "slow_file": self.slow_file,
        }

    def body(self, number: int) -> bytes:
        """Returns the body that the producers give a message."""
        is_large = number % self.habits.large_every == 1
        repeats = self.habits.large_bytes // 10 if is_large else 1
        return f"{number} ".encode() + b"0123456789" * repeats

    def run_file(self, instance: str) -> Path:
        return self.directory / f"{instance}.running"

    def stop(self, instance: str) -> None:
        """Asks an instance to close in order."""
        if self.is_running(instance) and self.run_file(instance).exists():
            self.record(f"stopping {instance}")
            self.run_file(instance).unlink()

    def is_running(self, instance: str) -> bool:
        return instance in self.instances and instance not in self.ledger.stopped

    def close(self) -> None:
        for instance in self.instances:
            self.stop(instance)
        self.processes.close()
        self.reader.close()
