"""The brokers of a run and the faults that hit them. They know nothing of applications."""

import json
import time
from abc import ABC, abstractmethod
from collections import Counter
from pathlib import Path
from random import Random

from cluster import Node
from processes import Processes

from .postgres import Postgres
from .proxy import Direction, Proxy


class Deployment(ABC):
    """Each node is behind its own proxy, and a balancer leads to those that serve."""

    weight: int
    node_names: str
    events = ["restart", "kill", "cut"]
    # Whether a client that reconnects always finds the store that it used before.
    has_one_store = True

    def __init__(self, directory: Path, binary: Path, postgres: Postgres) -> None:
        self.processes = Processes(directory)
        self.binary = binary
        self.postgres = postgres
        self.nodes = [Node(name) for name in self.node_names]
        self.serving: list[Node] = []
        self.node_proxies = [Proxy() for _ in self.nodes]
        self.balancer = Proxy()
        self.proxies = [self.balancer, *self.node_proxies]

    @abstractmethod
    def arguments(self, node: Node) -> list[str]:
        """Returns the arguments of `serve`, apart from the listeners."""

    def addresses(self, balanced: bool) -> list[str]:
        proxies = [self.balancer] if balanced else self.node_proxies
        return [proxy.port.address for proxy in proxies]

    def start(self) -> None:
        for node in self.nodes:
            self.launch(node)
        for node in self.nodes:
            self.admit(node)

    def apply(self, event: str, random: Random) -> None:
        """Causes a fault, and returns when the deployment serves again."""
        if event == "cut":
            self.cut(random)
            return

        node = random.choice(self.serving)
        self.take_down(node, is_graceful=event == "restart")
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
        command = [str(self.binary), "serve", *self.arguments(node)]
        command += ["--listen", node.peers.address, "--http", node.http.address]
        command += ["--listen-auto", node.clients.address]
        self.processes.start(node.name, command, **self.variables())

    def variables(self) -> dict[str, str]:
        # Preparing journal files of the default size would be most of a run's writes.
        return {"PACKHORSE_DATA__SEGMENT_BYTES": "4MiB"}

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
            proxy.route([node.clients] if node in serving else [])

    def depths(self) -> Counter[str] | None:
        """Returns the depth of each queue and subscription, if all nodes answer."""
        depths: Counter[str] = Counter()
        for node in self.serving:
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

    def arguments(self, node: Node) -> list[str]:
        return ["--store", self.store, "--node", "pair", "--shards", "2"]

    def start(self) -> None:
        self.store = self.postgres.create_database(self.processes.directory.name)
        holder, standby = self.nodes
        self.launch(holder)
        self.admit(holder)
        self.launch_standby(standby)

    def apply(self, event: str, random: Random) -> None:
        [holder] = self.serving
        [standby] = [node for node in self.nodes if node is not holder]

        if event == "cut":
            self.cut(random)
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
        self.postgres.drop_database(self.processes.directory.name)


class ThreeNodes(Deployment):
    weight = 2
    node_names = "abc"
    has_one_store = False

    def arguments(self, node: Node) -> list[str]:
        arguments = ["--data", node.name, "--node", node.name, "--shards", "2"]
        return [
            *arguments,
            "--cluster",
            "ledger",
            "--join",
            self.nodes[0].peers.address,
        ]

    def variables(self) -> dict[str, str]:
        return super().variables() | {"PACKHORSE_CLUSTER__SECRET": "a-secret-for-tests"}


DEPLOYMENTS: dict[str, type[Deployment]] = {
    "single": Single,
    "pair": Pair,
    "cluster": ThreeNodes,
}
