"""Turns a seed into a deployment, its events and its applications."""

from dataclasses import dataclass, replace
from math import ceil
from random import Random

from .clients import BALANCER, CLIENTS, JMS_FRAMEWORKS
from .conditions import Conditions
from .deployments import (
    DEPLOYMENTS,
    LOSE_FOLLOWER,
    LOSE_LEADER,
    PAUSE,
    REPLICAS,
    ROLL,
    TAKE_OVERS,
    UPGRADE,
    ThreeNodes,
)
from .habits import Habits, draw_habits, draw_habits_of
from .replicas import (
    DESCENDING,
    FOLLOWER,
    FOLLOWERS_FIRST,
    LEADER,
    READYZ,
    STATUS,
    Operator,
    SetOptions,
)

APPLICATIONS_PER_RUN = 3
REDEPLOY = "redeploy"

# What CI runs. A test checks that they cover every client and event.
SAMPLE_SEEDS = [198, 458, 488, 1015, 1180, 1219]
# What CI runs on a replica set. A test checks that they cover every take-over.
SAMPLE_REPLICA_SEEDS = [16, 185]
# What CI runs of lost members and rolling restarts. A test checks what they cover.
SAMPLE_OPERATION_SEEDS = [4_000_014, 4_000_015, 5_000_006]
# To save time, those runs keep only the clients that depend on announced addresses.
SAMPLE_OPERATION_CLIENTS = ("core", "qpid")

# More than the broker's default delivery limit, and that of any client.
SERIES_LENGTH = 11

# Each kind of run has its own seeds, so a new kind changes no plan of another.
SLOW_SEEDS = range(1_000_001, 2_000_001)
UPGRADE_SEEDS = range(2_000_001, 3_000_001)
LONG_WORK_SEEDS = range(3_000_001, 4_000_001)
LOST_MEMBER_SEEDS = range(4_000_001, 5_000_001)
ROLLING_SEEDS = range(5_000_001, 6_000_001)

SLOW_DEPLOYMENT_WEIGHTS = {"single": 1, "pair": 2, "cluster": 7}
FLUSH_WEIGHTS = {0: 2, 5: 3, 20: 2, 100: 2, 400: 2, 1000: 2}
# The time that the flushes and round trips for sending a backlog may take.
BACKLOG_MS = 10_000

LONG_WORK_DEPLOYMENTS = ["single", "pair", REPLICAS]
LONG_WORK_MS = [500, 1000, 2000, 3000, 5000]

# Each client with each kind of URL that lists the members of a replica set.
CLIENT_URLS = [
    (client, kind) for client in CLIENTS for kind in client.urls if kind != BALANCER
]
# So many consecutive seeds of lost members or rolling restarts have all of those.
RUNS_PER_ROUND = ceil(len(CLIENT_URLS) / APPLICATIONS_PER_RUN)

# The role of the member that all clients use, if any, and the loss that follows.
LOSS_CASES = [(LEADER, LOSE_LEADER), (FOLLOWER, LOSE_FOLLOWER), ("", LOSE_LEADER)]
OPERATORS = [
    Operator(signal, order)
    for signal in (READYZ, STATUS)
    for order in (FOLLOWERS_FIRST, DESCENDING)
]


@dataclass
class Event:
    kind: str
    # How many new messages each application processes first. With 0, nobody waits.
    after_messages: int
    # Decides the details, such as the node.
    seed: int
    # The time between those messages and the event.
    delay_ms: int = 0


@dataclass
class Plan:
    seed: int
    deployment: str
    events: list[Event]
    applications: list[Habits]
    conditions: Conditions = Conditions()
    # Whether no client may be refused, or closed by a node that is not shutting down.
    forbids_refusals: bool = False
    set_options: SetOptions = SetOptions()

    def __str__(self) -> str:
        events = " ".join(event.kind for event in self.events)
        parts = [f"seed {self.seed}", self.deployment, str(self.conditions)]
        parts.append(str(self.set_options))
        return f"{', '.join(filter(None, parts))}: {events}"


def draw_plan(seed: int, deployment: str | None = None) -> Plan:
    """Each part has its own generator, so a new deployment changes no application."""
    if seed in SLOW_SEEDS:
        return draw_slow_plan(seed, deployment)
    if seed in UPGRADE_SEEDS:
        return draw_upgrade_plan(seed, deployment or "cluster")
    if seed in LONG_WORK_SEEDS:
        return draw_long_work_plan(seed, deployment)
    if seed in LOST_MEMBER_SEEDS:
        return draw_lost_member_plan(seed)
    if seed in ROLLING_SEEDS:
        return draw_rolling_plan(seed)

    if deployment is None:
        weights = [kind.weight for kind in DEPLOYMENTS.values()]
        [deployment] = Random(f"deployment {seed}").choices(list(DEPLOYMENTS), weights)

    events = draw_events(Random(f"events {seed}"), DEPLOYMENTS[deployment].events)
    if deployment == REPLICAS:
        include_take_over(Random(f"take-over {seed}"), events)
    applications = draw_applications(seed)
    if deployment == "cluster":
        draw_cluster_habits(seed, applications)

    # A backlog alone would not keep all consumers busy through a series.
    if len(events) == SERIES_LENGTH:
        for habits in applications:
            habits.live = True
    return Plan(seed, deployment, events, applications)


def draw_sample() -> list[Plan]:
    plans = [draw_plan(seed) for seed in SAMPLE_SEEDS]
    plans += [draw_plan(seed, REPLICAS) for seed in SAMPLE_REPLICA_SEEDS]

    for plan in map(draw_plan, SAMPLE_OPERATION_SEEDS):
        plan.applications = [
            habits
            for habits in plan.applications
            if habits.client.name in SAMPLE_OPERATION_CLIENTS
        ]
        plans.append(plan)
    return plans


def draw_applications(seed: int) -> list[Habits]:
    return [
        draw_habits(Random(f"application {seed} {index}"))
        for index in range(APPLICATIONS_PER_RUN)
    ]


def draw_cluster_habits(seed: int, applications: list[Habits]) -> None:
    """Spreads the queues of some applications, and has the others check their homes."""
    random = Random(f"homes {seed}")
    for habits in applications:
        if habits.topic:
            continue
        if random.random() < 0.2:
            habits.spread = True
            continue

        is_jms = habits.framework in JMS_FRAMEWORKS
        habits.identified = is_jms and habits.send_batch == 1

        # Celery's pool works on several messages at once.
        is_serial = habits.framework != "celery" and habits.mode != "none"
        if is_serial and habits.consumers_per_destination == 1:
            habits.ordered = True
        elif can_check_groups(habits):
            habits.groups = habits.destinations * random.choice([1, 3, 5])


def draw_events(random: Random, faults: list[str]) -> list[Event]:
    # A series shows the attempts that an event charges to messages that only wait.
    if random.random() < 0.2:
        kind = random.choice([REDEPLOY, REDEPLOY, "cut", random.choice(faults)])
        return [Event(kind, 1, random.getrandbits(32)) for _ in range(SERIES_LENGTH)]

    kinds = random.choices([*faults, REDEPLOY], k=random.randint(1, 3))
    return [Event(kind, random.randint(1, 8), random.getrandbits(32)) for kind in kinds]


def include_take_over(random: Random, events: list[Event]) -> None:
    """Unless there is a take-over, turns one event or a whole series into one."""
    if any(event.kind in TAKE_OVERS for event in events):
        return

    kind = random.choice(TAKE_OVERS)
    replaced = events if len(events) == SERIES_LENGTH else [random.choice(events)]
    for event in replaced:
        event.kind = kind


def draw_slow_plan(seed: int, deployment: str | None) -> Plan:
    if deployment is None:
        names, weights = zip(*SLOW_DEPLOYMENT_WEIGHTS.items(), strict=True)
        [deployment] = Random(f"deployment {seed}").choices(names, weights)

    random = Random(f"events {seed}")
    kinds = random.choices([PAUSE, REDEPLOY], k=random.randint(1, 2))
    has_only_slowness = random.random() < 0.5 and deployment != REPLICAS
    if not has_only_slowness:
        faults = (
            TAKE_OVERS if deployment == REPLICAS else DEPLOYMENTS[deployment].events
        )
        kinds[0] = random.choice(faults)
        random.shuffle(kinds)
    events = [
        Event(kind, random.randint(1, 3), random.getrandbits(32)) for kind in kinds
    ]

    conditions = draw_conditions(Random(f"conditions {seed}"), deployment)
    conditions = replace(conditions, has_pauses=PAUSE in kinds)

    applications = draw_applications(seed)
    if deployment == "cluster":
        draw_cluster_habits(seed, applications)
    if conditions.link_mbit:
        fill_link(applications[0])
    for habits in applications:
        limit_traffic(habits, conditions)
        # With any other URL, the client would hide a refusal by trying the next node.
        if has_only_slowness:
            habits.url_kind = BALANCER
    return Plan(seed, deployment, events, applications, conditions, has_only_slowness)


def draw_conditions(random: Random, deployment: str) -> Conditions:
    """Draws at least one condition. Only three nodes have a link."""
    while True:
        [flush_ms] = random.choices(list(FLUSH_WEIGHTS), list(FLUSH_WEIGHTS.values()))
        conditions = Conditions(flush_ms=flush_ms)
        if issubclass(DEPLOYMENTS[deployment], ThreeNodes):
            has_one_slow_node = flush_ms > 0 and random.random() < 0.25
            conditions = Conditions(
                link_mbit=random.choice([0, 20, 20, 100]),
                delay_ms=random.choice([0, 30]),
                flush_ms=flush_ms,
                slow_node=random.choice(ThreeNodes.node_names)
                if has_one_slow_node
                else "",
            )
        if conditions != Conditions():
            return conditions


def fill_link(habits: Habits) -> None:
    """Gives an application a backlog of about 20 MB."""
    habits.backlog = 120
    habits.large_bytes = 1_200_000
    habits.large_every = 7


def limit_traffic(habits: Habits, conditions: Conditions) -> None:
    """Sends fewer messages if each takes long, so that the run ends in a few minutes."""
    if conditions.step_ms == 0:
        return

    habits.backlog = min(habits.backlog, BACKLOG_MS // conditions.step_ms)
    # A mover needs several steps for a message, and must keep up with its producer.
    habits.live_pause_ms = max(habits.live_pause_ms, 2 * conditions.step_ms)


def draw_long_work_plan(seed: int, deployment: str | None) -> Plan:
    """All listeners take equally long, or the fast ones would run out of messages."""
    if deployment is None:
        deployment = LONG_WORK_DEPLOYMENTS[seed % len(LONG_WORK_DEPLOYMENTS)]

    work_ms = Random(f"work {seed}").choice(LONG_WORK_MS)
    events = draw_long_work_events(Random(f"events {seed}"), deployment, work_ms)

    random = Random(f"groups {seed}")
    applications = draw_applications(seed)
    for habits in applications:
        lengthen_work(habits, work_ms, len(events))
        if can_check_groups(habits):
            # A multiple of the destinations keeps each group in one queue.
            habits.groups = habits.destinations * random.choice([1, 3, 5])
    return Plan(seed, deployment, events, applications)


def draw_long_work_events(random: Random, deployment: str, work_ms: int) -> list[Event]:
    is_series = random.random() < 0.15
    if is_series:
        kinds = [random.choice([REDEPLOY, "cut"])] * SERIES_LENGTH
    else:
        faults = DEPLOYMENTS[deployment].events
        kinds = random.choices([*faults, REDEPLOY], k=random.randint(1, 3))

    # Without a delay, each event would meet a listener that has only just begun.
    events = [
        Event(kind, 1, random.getrandbits(32), delay_ms=random.randrange(work_ms))
        for kind in kinds
    ]
    if deployment == REPLICAS and not is_series:
        include_take_over(random, events)
    return events


def lengthen_work(habits: Habits, work_ms: int, event_count: int) -> None:
    """Slows the listeners, and sends just enough that some messages outwait all events."""
    habits.slow_ms = work_ms
    # Each event waits for a complete batch.
    habits.batch = 1 if event_count == SERIES_LENGTH else min(habits.batch, 2)
    habits.consumers_per_destination = min(habits.consumers_per_destination, 2)
    habits.large_bytes = min(habits.large_bytes, 150_000)

    consumers = habits.destinations * habits.consumers_per_destination
    habits.backlog = consumers * (3 * event_count + 4)
    habits.live = True
    habits.live_pause_ms = max(1000, work_ms)

    # camel-sjms goes on consuming while it stops, so it must be able to empty its queue.
    if habits.framework == "camel-sjms":
        habits.backlog = 4
        habits.live_pause_ms = 2 * work_ms
        habits.send_batch = 1


def can_check_groups(habits: Habits) -> bool:
    """Without acknowledgements, a group moves on while its old owner still has messages."""
    is_jms = habits.framework in JMS_FRAMEWORKS
    return is_jms and not habits.topic and habits.mode != "none"


def draw_upgrade_plan(seed: int, deployment: str) -> Plan:
    """Upgrades a set's members in turn, or all nodes at once, and redeploys."""
    random = Random(f"events {seed}")
    is_rolling = deployment == REPLICAS
    kinds = [UPGRADE, REDEPLOY] * (len(ThreeNodes.node_names) if is_rolling else 1)
    events = [
        Event(kind, random.randint(1, 8), random.getrandbits(32)) for kind in kinds
    ]

    applications = [
        draw_user_of(Random(f"application {seed} {framework}"), framework)
        for framework in ("celery", "spring-amqp", "spring")
    ]
    for habits in applications:
        habits.redeclares = habits.framework == "spring-amqp"
        send_throughout(habits)
    return Plan(seed, deployment, events, applications, forbids_refusals=is_rolling)


def send_throughout(habits: Habits) -> None:
    """Makes the producer last until the final event. The run then stops it."""
    habits.live = True
    habits.live_messages = 5000
    habits.live_pause_ms = 200


def draw_user_of(random: Random, framework: str) -> Habits:
    while True:
        habits = draw_habits(random)
        if habits.framework == framework:
            return habits


def draw_lost_member_plan(seed: int) -> Plan:
    index = LOST_MEMBER_SEEDS.index(seed)
    entry, loss = LOSS_CASES[case_number(index) % len(LOSS_CASES)]

    # After a cut, clients know only what they have learned on their second connection.
    random = Random(f"events {seed}")
    before = random.choice([[], [], [], ["cut"]])
    after = random.choice([[], [REDEPLOY], ["cut"], ["hand-over"]])
    events = [
        Event(kind, random.randint(1, 8), random.getrandbits(32))
        for kind in [*before, loss, *after]
    ]

    options = SetOptions(entry, advertises=random.random() < 0.5)
    applications = draw_round_applications(seed, index)
    return Plan(seed, REPLICAS, events, applications, set_options=options)


def draw_rolling_plan(seed: int) -> Plan:
    index = ROLLING_SEEDS.index(seed)
    operator = OPERATORS[case_number(index) % len(OPERATORS)]

    # A hand-over varies the leader's place in a fixed order.
    random = Random(f"events {seed}")
    kinds = [ROLL]
    if operator.order == DESCENDING and random.random() < 2 / 3:
        kinds = ["hand-over", ROLL]
    events = [
        Event(kind, random.randint(1, 8), random.getrandbits(32)) for kind in kinds
    ]
    # Between two members, the operator does not wait for the applications.
    events += [
        Event(ROLL, 0, random.getrandbits(32)) for _ in ThreeNodes.node_names[1:]
    ]

    return Plan(
        seed,
        REPLICAS,
        events,
        draw_round_applications(seed, index),
        forbids_refusals=True,
        set_options=SetOptions(operator=operator),
    )


def case_number(index: int) -> int:
    """Advances by one from run to run, and for the same clients from round to round."""
    round_number, place = divmod(index, RUNS_PER_ROUND)
    return round_number + place


def draw_round_applications(seed: int, index: int) -> list[Habits]:
    """The clients and URLs take turns, so that a short campaign has all of them."""
    applications = []
    for client, url_kind in CLIENT_URLS[index % RUNS_PER_ROUND :: RUNS_PER_ROUND]:
        habits = draw_habits_of(Random(f"application {seed} {client.name}"), client)
        habits.url_kind = url_kind
        habits.backlog = min(habits.backlog, 120)
        send_throughout(habits)
        applications.append(habits)
    return applications
