"""Carries out one plan."""

import time
from collections.abc import Callable
from random import Random

from processes import POLL_SECONDS, Failure

from . import audit
from .application import Application
from .deployments import LOSSES, PAUSE, ROLL, Deployment
from .plan import REDEPLOY, Event

FINAL_MESSAGES = 10

LINGER_SECONDS = 1
# The modes in which a client may hold acknowledgements back.
LAZY_MODES = ("dups-ok", "optimized")


class Run:
    def __init__(
        self,
        deployment: Deployment,
        applications: list[Application],
        stall_seconds: int,
    ) -> None:
        self.deployment = deployment
        self.applications = applications
        self.stall_seconds = stall_seconds

    @property
    def active(self) -> list[Application]:
        return [app for app in self.applications if app.stall is None]

    def execute(self, events: list[Event]) -> None:
        self.deployment.start()
        self.subscribe()
        self.send_backlogs()

        self.start_consumers(self.active)
        for app in self.active:
            if app.habits.live:
                app.start_producer(app.habits.live_messages, app.habits.live_pause_ms)

        for event in events:
            if event.after_messages > 0:
                self.await_work(event.after_messages)
            time.sleep(event.delay_ms / 1000)
            self.apply(event)

        self.finish_sending()
        self.finish_processing()
        self.audit()
        self.deployment.check()

    def subscribe(self) -> None:
        for app in self.active:
            if app.habits.topic:
                app.start_subscriber()
        self.require(
            "it has subscribed",
            lambda app: not app.habits.topic or app.consumer in app.ledger.ready,
        )
        self.stop_consumers(self.active)

    def send_backlogs(self) -> None:
        for app in self.active:
            if app.habits.backlog > 0:
                app.start_producer(app.habits.backlog)
        self.await_producers()

    def start_consumers(self, applications: list[Application]) -> None:
        for app in applications:
            app.start_consumer()
        self.require(
            "its consumer starts", lambda app: app.consumer in app.ledger.ready
        )

    def stop_consumers(self, applications: list[Application]) -> None:
        for app in applications:
            app.stop(app.consumer)
        self.require(
            "its consumer closes",
            lambda app: app not in applications or not app.is_running(app.consumer),
        )

    def await_producers(self) -> None:
        self.require("its producer ends", lambda app: not app.is_running(app.producer))

    def await_sending(self) -> None:
        self.require(
            "its producer has connected",
            lambda app: not app.is_running(app.producer) or app.has_begun_sending(),
        )

    def await_work(self, messages: int) -> None:
        """Lets each application complete some work, so no message is always the one in hand."""
        goals = {}
        for app in self.active:
            app.refresh()
            goals[app] = slow_progress(app) + messages + app.habits.batch - 1

        def has_worked(app: Application) -> bool:
            is_done = not app.is_running(app.producer) and not app.ledger.outstanding()
            return is_done or slow_progress(app) >= goals[app]

        self.require("it goes on processing", has_worked)

    def apply(self, event: Event) -> None:
        if event.kind == REDEPLOY:
            self.stop_consumers(self.active)
            self.start_consumers(self.active)
            return

        if event.kind == PAUSE:
            self.pause(event)
            return

        # These events test how established connections move.
        if event.kind in (*LOSSES, ROLL):
            self.await_sending()

        self.record(f"fault {event.kind}")
        self.deployment.apply(event.kind, Random(event.seed))
        self.record("recovered")

    def pause(self, event: Event) -> None:
        """Pauses a node. That is no fault, so it excuses neither an error nor a resend."""
        # Some clients give up a login sooner than the pause ends.
        self.await_sending()
        self.record("note a node pauses")
        self.deployment.apply(PAUSE, Random(event.seed))
        self.record("note the node is ready again")

    def finish_sending(self) -> None:
        self.await_work(1)
        for app in self.applications:
            app.slow_file.unlink()
            app.stop(app.producer)
        self.await_producers()

        # The others get nothing new, because a new message can wake a stalled consumer.
        self.record("calm")
        for app in self.active:
            if app.habits.live:
                app.start_producer(FINAL_MESSAGES)
        self.await_producers()

    def finish_processing(self) -> None:
        self.require(
            "it has processed everything", lambda app: not app.ledger.outstanding()
        )

        def has_emptied(app: Application) -> bool:
            return app.habits.mode in LAZY_MODES or self.depth(app) == 0

        # A message whose commit was in doubt may still come again, and so may a repeat.
        self.require("it has emptied its queues", has_emptied)
        self.wait(lambda app: self.depth(app) == 0, LINGER_SECONDS)

        self.stop_consumers(self.active)
        self.require("its queues are empty without consumers", has_emptied)

    def owner(self, dead_letter: int) -> Application:
        for app in self.applications:
            if dead_letter in app.numbers:
                return app
        raise Failure(f"no application has sent the dead letter {dead_letter}")

    def audit(self) -> None:
        for body in audit.drain(self.deployment, "DLQ"):
            if audit.is_celery_event(body):
                continue
            number = audit.number_of(body)
            self.owner(number).record(f"dead-letter {number}")

        for app in self.applications:
            if app.habits.moves:
                for body in audit.drain(self.deployment, app.output):
                    number = audit.number_of(body)
                    app.record(f"output {number}")
                    if body != app.body(number):
                        app.record(f"damaged {number}")
            app.refresh()

            if not app.ledger.confirmed and app.stall is None:
                raise Failure(f"no send of {app.name} was confirmed")

    def record(self, line: str) -> None:
        for app in self.applications:
            app.record(line)

    def depth(self, app: Application) -> int | None:
        depths = self.deployment.depths()
        if depths is None:
            return None
        prefixes = tuple(app.destinations)
        return sum(depth for name, depth in depths.items() if name.startswith(prefixes))

    def require(self, what: str, holds: Callable[[Application], bool]) -> None:
        """Waits for each application. One that stalls takes no further part."""
        for app in self.wait(holds, self.stall_seconds):
            app.stall = f"stalled before {what}; its queues hold {self.depth(app)}"
            app.stop(app.producer)
            app.stop(app.consumer)

    def wait(
        self, holds: Callable[[Application], bool], seconds: int
    ) -> list[Application]:
        """Returns the applications that are still waiting after so long without progress."""
        waiting = self.active
        latest_progress = -1
        # Counting polls instead of time stretches the limit on a busy machine.
        idle_polls = 0

        while True:
            self.deployment.processes.check()
            for app in waiting:
                app.refresh()
                app.processes.check()
            waiting = [app for app in waiting if not holds(app)]

            progress = sum(
                len(app.ledger.confirmed) + len(app.ledger.processed) for app in waiting
            )
            idle_polls = idle_polls + 1 if progress == latest_progress else 0
            latest_progress = progress
            if not waiting or idle_polls * POLL_SECONDS >= seconds:
                return waiting
            time.sleep(POLL_SECONDS)


def slow_progress(app: Application) -> int:
    """Counts the processed messages of the first destination, which is the slow one."""
    return sum(number % app.habits.destinations == 0 for number in app.ledger.processed)
