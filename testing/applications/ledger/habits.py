"""Draws an application: a client, a framework, and the way in which it uses them."""

from dataclasses import dataclass
from random import Random

from .clients import (
    BALANCER,
    CLIENTS,
    FAILOVER,
    FRAMEWORKS,
    HOST_LIST,
    JMS_FRAMEWORKS,
    JMS_MODES,
    Client,
)

MODE_WEIGHTS = {"transacted": 6, "auto": 4}
URL_WEIGHTS = {BALANCER: 3, HOST_LIST: 2, FAILOVER: 5}


@dataclass
class Habits:
    client: Client
    framework: str
    mode: str
    url_kind: str
    # Whether it reads durable subscriptions instead of queues.
    topic: bool = False
    # Whether it sends each message on, in the transaction that received it.
    moves: bool = False
    destinations: int = 1
    consumers_per_destination: int = 1
    # Messages for each acknowledgement or commit, of a consumer and of a producer.
    batch: int = 1
    send_batch: int = 1
    # The time between creating a consumer and reading from it.
    late_ms: int = 0
    # The time for a message of the first destination, until the last event is over.
    slow_ms: int = 0
    # The messages on which the listener throws once.
    failing: tuple[int, ...] = ()
    backlog: int = 0
    # Whether a producer runs during the events.
    live: bool = False
    # The producer's pause before each of those messages.
    live_pause_ms: int = 80
    live_messages: int = 300
    large_bytes: int = 0
    large_every: int = 41
    # Whether Spring AMQP declares its queues on each new connection, as in Spring Boot.
    redeclares: bool = False
    # The number of message groups, if any. A message's group is its number modulo this.
    groups: int = 0
    # Whether each queue's only consumer must get its messages in order.
    ordered: bool = False
    # Whether its messages have duplicate ids.
    identified: bool = False
    # Whether its queues have no home in a cluster.
    spread: bool = False

    def __str__(self) -> str:
        words = [self.client.name, self.framework, self.mode, self.url_kind]
        for name, value in vars(self).items():
            if value is True:
                words.append(name)
            elif value != getattr(Habits, name, value):
                words.append(f"{name}={value}".replace(" ", ""))
        return " ".join(words)


def draw_habits(random: Random) -> Habits:
    [client] = random.choices(CLIENTS, [client.weight for client in CLIENTS])
    return draw_habits_of(random, client)


def draw_habits_of(random: Random, client: Client) -> Habits:
    weights = [FRAMEWORKS[name].weight for name in client.frameworks]
    [framework] = random.choices(client.frameworks, weights)

    modes = client.modes
    if framework in JMS_FRAMEWORKS and FRAMEWORKS[framework].is_container:
        modes = JMS_MODES
    [mode] = random.choices(modes, [MODE_WEIGHTS.get(mode, 1) for mode in modes])

    kinds = [kind for kind in client.urls if kind in URL_WEIGHTS]
    [url_kind] = random.choices(kinds, [URL_WEIGHTS[kind] for kind in kinds])

    habits = Habits(client, framework, mode, url_kind)
    draw_consumers(random, habits)
    draw_traffic(random, habits)
    return habits


def draw_consumers(random: Random, habits: Habits) -> None:
    framework = FRAMEWORKS[habits.framework]
    habits.topic = habits.framework != "celery" and random.random() < 0.25
    # Only a mover's output shows what became of an interrupted transaction.
    habits.moves = habits.mode == "transacted" and random.random() < 0.95
    habits.slow_ms = random.choice([0, 30, 100, 100, 100])

    if not habits.topic:
        habits.consumers_per_destination = random.choice([1, 1, 1, 2, 3])
    if not framework.is_container:
        habits.destinations = random.choice([1, 2, 2])
        habits.late_ms = random.choice([0, 300, 300])

    # Only a receive loop notices that no message follows, and completes its last batch.
    if habits.framework == "polling" and habits.mode in ("client", "transacted"):
        habits.batch = random.choice([1, 4, 4])

    redelivers = habits.mode not in ("none", *framework.forgetful_modes)
    if redelivers and random.random() < 0.35:
        habits.failing = (random.randrange(4), random.randrange(4, 40))


def draw_traffic(random: Random, habits: Habits) -> None:
    habits.backlog = random.choice([0, 50, 50, 120, 120, 300])
    habits.large_bytes = random.choice([0, 0, 0, 0, 0, 150_000, 1_200_000])
    if habits.framework in JMS_FRAMEWORKS:
        habits.send_batch = random.choice([1, 1, 5])

    # Otherwise these would have nothing to do during the events, or nothing to show.
    needs_traffic = habits.backlog == 0 or habits.slow_ms == 0 or habits.mode == "none"
    habits.live = needs_traffic or random.random() < 0.25
