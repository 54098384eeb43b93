"""Turns a seed into a deployment, its events and its applications."""

from dataclasses import dataclass
from random import Random

from .deployments import DEPLOYMENTS
from .habits import Habits, draw_habits

APPLICATIONS_PER_RUN = 3
REDEPLOY = "redeploy"

# What CI runs. A test checks that they cover every client and event.
SAMPLE_SEEDS = [198, 458, 488, 1015, 1180, 1219]

# More than the broker's default delivery limit, and that of any client.
SERIES_LENGTH = 11


@dataclass
class Event:
    kind: str
    # How many new messages each application processes first.
    after_messages: int
    # Decides the details, such as the node.
    seed: int


@dataclass
class Plan:
    seed: int
    deployment: str
    events: list[Event]
    applications: list[Habits]

    def __str__(self) -> str:
        events = " ".join(event.kind for event in self.events)
        return f"seed {self.seed}, {self.deployment}: {events}"


def draw_plan(seed: int, deployment: str | None = None) -> Plan:
    """Each part has its own generator, so a new deployment changes no application."""
    if deployment is None:
        weights = [kind.weight for kind in DEPLOYMENTS.values()]
        [deployment] = Random(f"deployment {seed}").choices(list(DEPLOYMENTS), weights)

    events = draw_events(Random(f"events {seed}"), DEPLOYMENTS[deployment].events)
    applications = [
        draw_habits(Random(f"application {seed} {index}"))
        for index in range(APPLICATIONS_PER_RUN)
    ]

    # A backlog alone would not keep all consumers busy through a series.
    if len(events) == SERIES_LENGTH:
        for habits in applications:
            habits.live = True
    return Plan(seed, deployment, events, applications)


def draw_events(random: Random, faults: list[str]) -> list[Event]:
    # A series shows the attempts that an event charges to messages that only wait.
    if random.random() < 0.2:
        kind = random.choice([REDEPLOY, REDEPLOY, "cut", random.choice(faults)])
        return [Event(kind, 1, random.getrandbits(32)) for _ in range(SERIES_LENGTH)]

    kinds = random.choices([*faults, REDEPLOY], k=random.randint(1, 3))
    return [Event(kind, random.randint(1, 8), random.getrandbits(32)) for kind in kinds]
