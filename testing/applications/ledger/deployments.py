"""The brokers of a run and the faults that hit them. They know nothing of applications."""

import json
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random

from cluster import Node, Port
from processes import Failure, Processes

from .conditions import PAUSE_SECONDS, Conditions, build_slow_flush
from .link import Link, LinkProxy
from .postgres import Postgres
from .proxy import Connection, Direction
from .refusals import Refusal, WatchedProxy
from .replicas import (
    FOLLOWER,
    LEADER,
    Operator,
    SetOptions,
    Tenure,
    agreed_status,
    read_own_role,
    request_hand_over,
)

REPLICAS = "replicas"

# A cluster gives no home to the queues whose names begin with this.
SPREAD_PREFIX = "spread."

PAUSE = "pause"
UPGRADE = "upgrade"
# The events after which another member leads a replica set.
TAKE_OVERS = ["kill-leader", "pause-leader", "stop-leader", "hand-over"]
# The events after which a member of a replica set never returns.
LOSE_LEADER = "lose-leader"
LOSE_FOLLOWER = "lose-follower"
LOSSES = [LOSE_LEADER, LOSE_FOLLOWER]
# An operator restarts the next member of a replica set.
ROLL = "roll"

LONGEST_UPGRADE_SECONDS = 4
# How long a member stays away while the others serve.
LONGEST_ABSENCE_SECONDS = 1
# All runs share the processors, so the default timeouts could cause elections.
TIME_SCALE = 2


@dataclass(frozen=True)
class Setup:
    directory: Path
    binary: Path
    # What each node runs until its upgrade.
    first_binary: Path
    # The server that all runs with fast disks share.
    postgres: Postgres
    conditions: Conditions
    set_options: SetOptions


@dataclass
class RollingRestart:
    """What a rolling restart has caused so far."""

    remaining: list[Node]
    tenures: set[Tenure]
    # The client connections that were open at its start, and all that have ended since.
    initial: list[Connection]
    ended: list[Connection]

    @property
    def leader_changes(self) -> int:
        return len(self.tenures) - 1

    def disconnects(self, destination: str) -> float | None:
        """Returns the mean for the connections that use a destination, if there are any."""
        initial = sum(connection.mentions(destination) for connection in self.initial)
        ended = sum(connection.mentions(destination) for connection in self.ended)
        return ended / initial if initial else None


class Deployment(ABC):
    """Each node is behind its own proxy, and a balancer leads to those that serve."""

    weight: int
    node_names: str
    events = ["restart", "kill", "cut"]
    # Whether a client that reconnects always finds the store that it used before.
    has_one_store = True

    def __init__(self, setup: Setup) -> None:
        self.setup = setup
        self.conditions = setup.conditions
        self.processes = Processes(setup.directory)
        self.nodes = [Node(name) for name in self.node_names]
        self.serving: list[Node] = []
        self.upgraded: list[Node] = []
        self.slow_flush: Path | None = None
        self.rolling_restart: RollingRestart | None = None

        self.refusals: list[str] = []
        self.node_proxies = [WatchedProxy(self.record_refusal) for _ in self.nodes]
        self.balancer = WatchedProxy(self.record_refusal)
        self.proxies = [self.balancer, *self.node_proxies]

    @abstractmethod
    def arguments(self, node: Node) -> list[str]:
        """Returns the arguments of `serve`, apart from the listeners."""

    def addresses(self, balanced: bool) -> list[str]:
        proxies = [self.balancer] if balanced else self.node_proxies
        return [proxy.port.address for proxy in proxies]

    def start(self) -> None:
        if flush_ms := self.conditions.flush_ms:
            self.slow_flush = build_slow_flush(self.setup.directory, flush_ms)

        for node in self.nodes:
            self.launch(node)
        for node in self.nodes:
            self.admit(node)

    def apply(self, event: str, random: Random) -> None:
        """Causes a fault, and returns when the deployment serves again."""
        if event == "cut":
            self.cut(random)
        elif event == PAUSE:
            self.pause(random.choice(self.serving))
        elif event == UPGRADE:
            self.upgrade_next(random)
        else:
            node = random.choice(self.serving)
            self.take_down(node, is_graceful=event == "restart")
            self.launch(node)
            self.admit(node)

    def check(self) -> None:
        """Fails if a broker has had a fault that no event has caused."""
        self.processes.check()

    def pause(self, node: Node) -> None:
        self.processes.pause(node.name, PAUSE_SECONDS)
        self.processes.wait_until(f"node {node.name} is ready", node.is_ready)

    def upgrade_next(self, random: Random) -> None:
        outdated = [node for node in self.nodes if node not in self.upgraded]
        self.upgrade(random.choice(outdated), random)

    def upgrade(self, node: Node, random: Random) -> None:
        self.take_down(node, is_graceful=True)
        self.upgraded.append(node)

        # Clients reconnect and declare while the node is down, or while it rejoins.
        time.sleep(random.uniform(0, LONGEST_UPGRADE_SECONDS))
        self.launch(node)
        self.admit(node)

    def cut(self, random: Random) -> None:
        # A network that fails loses the last requests, or the replies to them.
        directions = [Direction.NEITHER, Direction.TO_BROKER, Direction.TO_CLIENT]
        direction = random.choice(directions)
        for proxy in self.proxies:
            proxy.drop(direction)

        time.sleep(random.uniform(0, 0.15))
        for proxy in self.proxies:
            proxy.cut()

    def launch(self, node: Node) -> None:
        binary = self.setup.binary if node in self.upgraded else self.setup.first_binary
        command = [str(binary), "serve", *self.arguments(node)]
        command += ["--listen", node.peers.address, "--http", node.http.address]
        command += ["--listen-auto", node.clients.address]
        self.processes.start(node.name, command, **self.variables(node))

    def variables(self, node: Node) -> dict[str, str]:
        # Preparing journal files of the default size would be most of a run's writes.
        variables = {"PACKHORSE_DATA__SEGMENT_BYTES": "4MiB"}

        if self.slow_flush and self.conditions.slow_node in ("", node.name):
            variables["LD_PRELOAD"] = str(self.slow_flush)
            # The library cannot delay the flushes of io_uring.
            variables["PACKHORSE_DATA__IO"] = "threads"
        return variables

    def admit(self, node: Node) -> None:
        self.processes.wait_until(f"node {node.name} is ready", node.is_ready)
        self.route([*self.serving, node])

    def take_down(self, node: Node, is_graceful: bool) -> None:
        self.route([other for other in self.serving if other is not node])
        if is_graceful:
            self.processes.stop(node.name)
        else:
            self.processes.kill(node.name)

    def route(self, serving: list[Node]) -> None:
        self.serving = serving
        self.balancer.route([node.clients for node in serving])
        for node, proxy in zip(self.nodes, self.node_proxies, strict=True):
            proxy.route([node.clients] if self.is_reachable(node) else [])

    def is_reachable(self, node: Node) -> bool:
        return node in self.serving

    def proxy_of(self, node: Node) -> WatchedProxy:
        return self.node_proxies[self.nodes.index(node)]

    def record_refusal(self, source: Port, refusal: Refusal) -> None:
        [node] = [node for node in self.nodes if node.clients is source]
        # A node that shuts down must close its clients.
        if not self.is_shutting_down(node) or not refusal.ends_connection:
            now = time.time_ns() // 1_000_000
            self.refusals.append(f"{now} node {node.name}: {refusal.text}")

    def is_shutting_down(self, node: Node) -> bool:
        return node not in self.serving

    def queue_holders(self) -> list[Node]:
        """Returns nodes that together report each message once."""
        return self.serving

    def depths(self) -> Counter[str] | None:
        """Returns the depth of each queue and subscription, if all nodes answer."""
        depths: Counter[str] = Counter()
        for node in self.queue_holders():
            page = node.get("/api/v1/queues")
            if page is None:
                return None
            for queue in json.loads(page)["queues"]:
                depths[queue["name"]] += queue["depth"]
        return depths

    def close(self) -> None:
        self.route([])
        self.processes.close()
        for proxy in self.proxies:
            proxy.cut()


class Single(Deployment):
    weight = 6
    node_names = "a"

    def arguments(self, node: Node) -> list[str]:
        return ["--data", node.name, "--shards", "4"]


class Pair(Deployment):
    """A holder and its standby on PostgreSQL."""

    weight = 2
    node_names = "ab"
    events = [*Deployment.events, "take-over", "take-over"]

    def __init__(self, setup: Setup) -> None:
        super().__init__(setup)
        self.postgres = Postgres() if self.conditions.flush_ms else setup.postgres

    def arguments(self, node: Node) -> list[str]:
        return ["--store", self.store, "--node", "pair", "--shards", "2"]

    def variables(self, node: Node) -> dict[str, str]:
        variables = super().variables(node)
        # With the default lease, a pause is a take-over.
        if self.conditions.has_pauses:
            variables["PACKHORSE_STORE__LEASE_MS"] = str(2 * PAUSE_SECONDS * 1000)
        return variables

    def start(self) -> None:
        self.store = self.postgres.create_database(self.processes.directory.name)
        holder, standby = self.nodes

        # The tables are created first, because each of their indexes costs a flush.
        if self.conditions.flush_ms:
            self.launch(holder)
            self.admit(holder)
            self.take_down(holder, is_graceful=True)
            self.postgres.delay_flushes(self.conditions.flush_ms)

        self.launch(holder)
        self.admit(holder)
        self.launch_standby(standby)

    def apply(self, event: str, random: Random) -> None:
        [holder] = self.serving
        [standby] = [node for node in self.nodes if node is not holder]

        if event in ("cut", PAUSE):
            super().apply(event, random)
        elif event == "take-over":
            self.take_down(holder, is_graceful=random.random() < 0.5)
            self.admit(standby)
            self.launch_standby(holder)
        else:
            # Without its standby, the holder returns at its own address.
            self.processes.stop(standby.name)
            super().apply(event, random)
            self.launch_standby(standby)

    def launch_standby(self, node: Node) -> None:
        self.launch(node)
        self.processes.wait_until(
            f"node {node.name} stands by",
            lambda: node.get("/readyz?standby=ok") is not None,
        )

    def close(self) -> None:
        super().close()
        if self.postgres is self.setup.postgres:
            self.postgres.drop_database(self.processes.directory.name)
        else:
            self.postgres.close()


class ThreeNodes(Deployment):
    """Nodes that talk to each other, in a slow run over a link."""

    node_names = "abc"

    def __init__(self, setup: Setup) -> None:
        super().__init__(setup)
        self.link_proxies: dict[Node, LinkProxy] = {}
        if self.conditions.has_link:
            link = Link(self.conditions.link_mbit, self.conditions.delay_ms)
            self.link_proxies = {node: LinkProxy(link) for node in self.nodes}

    @abstractmethod
    def peer_port(self, node: Node) -> Port:
        """Returns the port on which a node listens for the others."""

    def start(self) -> None:
        for node, proxy in self.link_proxies.items():
            proxy.route([self.peer_port(node)])
        super().start()

    def peer_address(self, node: Node) -> str:
        if self.link_proxies:
            return self.link_proxies[node].port.address
        return self.peer_port(node).address

    def close(self) -> None:
        super().close()
        for proxy in self.link_proxies.values():
            proxy.route([])
            proxy.cut()


class Cluster(ThreeNodes):
    weight = 2
    has_one_store = False

    def peer_port(self, node: Node) -> Port:
        return node.peers

    def start(self) -> None:
        rule = f'[[address]]\nmatch = "{SPREAD_PREFIX}#"\nhome = "none"\n'
        (self.setup.directory / "cluster.toml").write_text(rule)
        super().start()

    def arguments(self, node: Node) -> list[str]:
        arguments = ["--data", node.name, "--node", node.name, "--shards", "2"]
        arguments += ["--config", "cluster.toml"]
        arguments += ["--cluster", "ledger", "--join", self.peer_address(self.nodes[0])]
        if self.link_proxies:
            arguments += ["--advertise", self.peer_address(node)]
        return arguments

    def variables(self, node: Node) -> dict[str, str]:
        secret = {"PACKHORSE_CLUSTER__SECRET": "a-secret-for-tests"}
        quorum_queues = {"PACKHORSE_CLUSTER__ALLOW_QUORUM_QUEUES": "true"}
        return super().variables(node) | secret | quorum_queues

    def upgrade_next(self, random: Random) -> None:
        """Upgrades all nodes together, because the versions refuse each other."""
        for node in random.sample(self.nodes, len(self.nodes)):
            self.take_down(node, is_graceful=True)
            self.upgraded.append(node)

        time.sleep(random.uniform(0, LONGEST_UPGRADE_SECONDS))
        for node in self.nodes:
            self.launch(node)
        for node in self.nodes:
            self.admit(node)


class ReplicaSet(ThreeNodes):
    """One broker on three members, each of which serves clients."""

    # No seed draws it, so it has to be asked for.
    weight = 0
    events = [*TAKE_OVERS, "kill-follower", "stop-follower", "cut"]

    def __init__(self, setup: Setup) -> None:
        super().__init__(setup)
        self.replication_ports = {node: Port() for node in self.nodes}
        self.lists_given = 0
        self.is_taking_over = False
        self.options = setup.set_options
        # The members that have not been lost.
        self.members = list(self.nodes)
        # The only member that clients can reach, if any.
        self.entry: Node | None = None

    def peer_port(self, node: Node) -> Port:
        return self.replication_ports[node]

    def arguments(self, node: Node) -> list[str]:
        members = [f"{one.name}={self.peer_address(one)}" for one in self.nodes]
        arguments = ["--data", node.name, "--node", node.name, "--shards", "2"]
        if self.options.advertises:
            arguments += ["--advertise", self.proxy_of(node).port.address]
        return [*arguments, "--replicas", ",".join(members)]

    def variables(self, node: Node) -> dict[str, str]:
        return super().variables(node) | {
            "PACKHORSE_REPLICATION__SECRET": "a-secret-for-tests",
            "PACKHORSE_REPLICATION__LISTEN": self.peer_port(node).address,
            "PACKHORSE_REPLICATION__LOG_BYTES": "16MiB",
            "PACKHORSE_REPLICATION__TIME_SCALE": str(TIME_SCALE),
        }

    def addresses(self, balanced: bool) -> list[str]:
        """Begins each list with another member, because most clients try the first."""
        addresses = super().addresses(balanced)
        self.lists_given += 1
        first = self.lists_given % len(addresses)
        return addresses[first:] + addresses[:first]

    @property
    def leader(self) -> Node:
        [leader] = [node for node in self.nodes if node.name == self.tenure.leader]
        return leader

    @property
    def followers(self) -> list[Node]:
        return [node for node in self.members if node is not self.leader]

    def start(self) -> None:
        super().start()
        self.tenure = self.await_health()

        if self.options.entry == LEADER:
            self.set_entry(self.leader)
        elif self.options.entry == FOLLOWER:
            self.set_entry(self.followers[0])

    def set_entry(self, member: Node | None) -> None:
        self.entry = member
        self.route(self.serving)

    def is_reachable(self, node: Node) -> bool:
        return super().is_reachable(node) and self.entry in (None, node)

    def apply(self, event: str, random: Random) -> None:
        # A check would wait for the set's health, which is the operator's job.
        if event == ROLL:
            self.roll(random)
            return

        self.check()

        if event == LOSE_LEADER:
            with self.taking_over():
                self.lose(self.leader, random)
        elif event == LOSE_FOLLOWER:
            self.lose(self.entry or random.choice(self.followers), random)
        elif event in TAKE_OVERS:
            with self.taking_over():
                self.depose_leader(event, random)
        elif event in ("kill-follower", "stop-follower"):
            follower = random.choice(self.followers)
            self.take_down(follower, is_graceful=event == "stop-follower")
            self.bring_back(follower, random)
        elif event == PAUSE:
            self.pause(random.choice(self.followers))
        else:
            super().apply(event, random)

    def depose_leader(self, event: str, random: Random) -> None:
        if event == "hand-over":
            request_hand_over(
                random.choice(self.members), random.choice(self.followers)
            )
            self.await_successor()
        elif event == "pause-leader":
            # The proxies still lead to it, as a balancer without health checks would.
            with self.processes.paused(self.leader.name):
                self.await_successor()
                time.sleep(random.uniform(0, LONGEST_ABSENCE_SECONDS))
        else:
            self.take_down(self.leader, is_graceful=event == "stop-leader")
            self.await_successor()
            self.bring_back(self.leader, random)

    def lose(self, member: Node, random: Random) -> None:
        self.set_entry(None)
        self.members.remove(member)
        self.take_down(member, is_graceful=random.random() < 0.25)

    def roll(self, random: Random) -> None:
        """Restarts the operator's next member, with the new binary if there are two."""
        operator = self.options.operator
        assert operator is not None
        restart = self.rolling_restart or self.begin_rolling_restart()
        member = operator.choose(restart.remaining, self.leader)
        restart.remaining.remove(member)

        self.take_down(member, is_graceful=True)
        status = self.processes.wait_for(
            f"the others serve without {member.name}",
            lambda: agreed_status(self.serving),
        )
        self.tenure = status.tenure
        restart.tenures.add(self.tenure)

        time.sleep(random.uniform(0, LONGEST_ABSENCE_SECONDS))
        self.upgraded.append(member)
        self.launch(member)
        # The status of an older release counts a member as soon as it answers.
        is_upgrade = self.setup.first_binary != self.setup.binary
        asked = random.choice(self.upgraded if is_upgrade else self.members)
        self.await_operator(operator, member, asked)

        if not restart.remaining:
            self.end_rolling_restart(restart)

    def await_operator(self, operator: Operator, member: Node, asked: Node) -> None:
        """Fails if the operator is told to go on before the restarted member votes."""

        def may_proceed() -> bool:
            # Clients that have a member's address do not wait until it is ready.
            if member not in self.serving and member.clients.is_listening():
                self.route([*self.serving, member])
            return operator.may_proceed(member, asked)

        self.processes.wait_until(f"{operator.signal} shows {member.name}", may_proceed)

        role = read_own_role(member)
        if role not in (LEADER, FOLLOWER):
            raise Failure(
                f"{operator.signal} was good while {member.name} was {role}, asking {asked.name}"
            )
        if member not in self.serving:
            self.route([*self.serving, member])

    def begin_rolling_restart(self) -> RollingRestart:
        self.check()
        self.is_taking_over = True

        restart = RollingRestart(list(self.members), {self.tenure}, [], [])
        for proxy in self.proxies:
            restart.initial += proxy.connections.copy()
            proxy.on_end = restart.ended.append
        self.rolling_restart = restart
        return restart

    def end_rolling_restart(self, restart: RollingRestart) -> None:
        self.tenure = self.await_health()
        restart.tenures.add(self.tenure)
        self.is_taking_over = False
        for proxy in self.proxies:
            proxy.on_end = None

    def bring_back(self, node: Node, random: Random) -> None:
        # Meanwhile the other two confirm messages that this member lacks.
        time.sleep(random.uniform(0, LONGEST_ABSENCE_SECONDS))
        self.launch(node)
        self.admit(node)

    def upgrade(self, node: Node, random: Random) -> None:
        if node is self.leader:
            with self.taking_over():
                super().upgrade(node, random)
        else:
            super().upgrade(node, random)

    @contextmanager
    def taking_over(self) -> Iterator[None]:
        """Surrounds a fault of the leader, and ends when all members serve again."""
        self.is_taking_over = True
        yield
        self.tenure = self.await_health()
        self.is_taking_over = False

    def is_shutting_down(self, node: Node) -> bool:
        # The clients of all members are those of the leader's broker.
        return self.is_taking_over or super().is_shutting_down(node)

    def await_successor(self) -> None:
        self.processes.wait_for(
            f"a follower takes over from {self.tenure}",
            lambda: agreed_status(self.followers),
        )

    def await_health(self) -> Tenure:
        majority = len(self.nodes) // 2 + 1
        spare = len(self.members) - majority

        def probe() -> Tenure | None:
            status = agreed_status(self.members)
            if status is None or status.tolerated_failures != spare:
                return None
            return status.tenure

        return self.processes.wait_for(f"the set tolerates {spare} failures", probe)

    def check(self) -> None:
        """A take-over without a cause counts as the crash of a single broker would."""
        tenure = self.await_health()
        if tenure != self.tenure:
            raise Failure(f"{tenure} took over from {self.tenure} without a fault")

    def queue_holders(self) -> list[Node]:
        return self.serving[:1]


DEPLOYMENTS: dict[str, type[Deployment]] = {
    "single": Single,
    "pair": Pair,
    "cluster": Cluster,
    REPLICAS: ReplicaSet,
}
