"""Three nodes behind a round-robin HAProxy, on free loopback ports."""

import json
import socket
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from processes import Processes

BALANCER = """
listen brokers
    mode tcp
    bind {address}
    maxconn 500
    balance roundrobin
    timeout connect 2s
    timeout client 5m
    timeout server 5m
    option redispatch 1
    option httpchk GET /readyz
    default-server check inter 1s fall 5 rise 1
"""


class Port:
    """A port that stays reserved while its server restarts."""

    def __init__(self) -> None:
        self.reservation = socket.socket()
        self.reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.reservation.bind(("127.0.0.1", 0))
        self.number: int = self.reservation.getsockname()[1]
        self.address = f"127.0.0.1:{self.number}"

    def is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.number)) == 0


class Node:
    def __init__(self, name: str) -> None:
        self.name = name
        self.peers = Port()
        self.clients = Port()
        self.http = Port()

    def get(self, path: str) -> bytes | None:
        """Returns the body of a successful response."""
        with closing(HTTPConnection(self.http.address, timeout=10)) as connection:
            try:
                connection.request("GET", path)
                response = connection.getresponse()
                return response.read() if response.status == 200 else None
            except OSError:
                return None

    def is_ready(self) -> bool:
        return self.get("/readyz") is not None

    def is_drained(self) -> bool:
        """Returns whether no work is left, including dead letters and branches."""
        status = self.get("/api/v1/status")
        page = self.get("/api/v1/queues")
        if status is None or page is None:
            return False
        if json.loads(status)["transactions"]["in_doubt"] > 0:
            return False

        # Celery's workers never stop sending events to each other.
        return all(
            queue["depth"] == 0 or queue["name"].startswith("celeryev.")
            for queue in json.loads(page)["queues"]
        )


class Cluster:
    def __init__(self, processes: Processes, binary: Path, store: str | None) -> None:
        self.processes = processes
        self.binary = binary
        self.store = store
        self.nodes = [Node(name) for name in "abc"]
        self.balancer = Port()

    def start(self) -> None:
        config = BALANCER.format(address=self.balancer.address)
        for node in self.nodes:
            self.start_node(node)
            config += f"    server {node.name} {node.clients.address}"
            config += f" port {node.http.number}\n"

        (self.processes.directory / "haproxy.cfg").write_text(config)
        self.processes.start("haproxy", ["haproxy", "-db", "-f", "haproxy.cfg"])

    def start_node(self, node: Node) -> None:
        command = [str(self.binary), "serve", "--node", node.name, "--shards", "2"]
        command += ["--listen", node.peers.address, "--http", node.http.address]
        command += ["--listen-auto", node.clients.address]

        if self.store:
            variables = {"PACKHORSE_STORE__URL": self.store}
        else:
            variables = {"PACKHORSE_CLUSTER__SECRET": "a-secret-for-tests"}
            variables["PACKHORSE_CLUSTER__ALLOW_QUORUM_QUEUES"] = "true"
            command += ["--data", node.name, "--cluster", "applications"]
            command += ["--join", self.nodes[0].peers.address]

        self.processes.start(node.name, command, **variables)
        self.processes.wait_until(f"node {node.name} is ready", node.is_ready)
