"""What the members of a replica set report, and how an operator treats them."""

import json
from contextlib import closing
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Any

from cluster import Node
from processes import TIMEOUT_SECONDS, Failure

LEADER = "leader"
FOLLOWER = "follower"

# What an operator waits for after the restart of a member.
READYZ = "/readyz"
STATUS = "replica status"
# The orders in which an operator restarts the members.
FOLLOWERS_FIRST = "followers first"
DESCENDING = "c, b, a"


@dataclass(frozen=True)
class Operator:
    """Restarts one member after another, and goes on as soon as one signal allows it."""

    signal: str
    order: str

    def __str__(self) -> str:
        return f"{self.order} by {self.signal}"

    def choose(self, remaining: list[Node], leader: Node) -> Node:
        if self.order == DESCENDING:
            return remaining[-1]
        followers = [member for member in remaining if member is not leader]
        return followers[0] if followers else leader

    def may_proceed(self, restarted: Node, asked: Node) -> bool:
        if self.signal == READYZ:
            return restarted.is_ready()

        report = read_report(asked)
        if report is None or report["leader"] is None:
            return False
        return bool(report["tolerated_failures"] > 0)


@dataclass(frozen=True)
class SetOptions:
    # The role of the only member that clients can reach until one is lost, if any.
    entry: str = ""
    # Whether the members announce their proxies, instead of their own listeners.
    advertises: bool = True
    operator: Operator | None = None

    def __str__(self) -> str:
        words = []
        if self.entry:
            words.append(f"clients at the {self.entry}")
        if not self.advertises:
            words.append("without --advertise")
        if self.operator:
            words.append(str(self.operator))
        return ", ".join(words)


@dataclass(frozen=True)
class Tenure:
    """One member's time as the leader."""

    leader: str
    term: int

    def __str__(self) -> str:
        return f"member {self.leader} in term {self.term}"


@dataclass(frozen=True)
class Status:
    tenure: Tenure
    tolerated_failures: int


def read_report(member: Node) -> Any:
    """Returns what `replica status` prints, or None if the member does not answer."""
    page = member.get("/api/v1/replicas")
    return None if page is None else json.loads(page)


def read_own_role(member: Node) -> str:
    report = read_report(member)
    if report is None:
        return "unreachable"
    roles: dict[str, str] = {one["name"]: one["role"] for one in report["members"]}
    return roles[member.name]


def read_status(member: Node) -> Status | None:
    """Returns the set as a member sees it, if that member serves clients."""
    if not member.is_ready():
        return None

    report = read_report(member)
    if report is None or report["leader"] is None:
        return None

    tenure = Tenure(report["leader"], report["term"])
    return Status(tenure, report["tolerated_failures"])


def agreed_status(members: list[Node]) -> Status | None:
    """Returns the status that all these members report, if one of them leads."""
    status = read_status(members[0])
    if status is None:
        return None

    has_leader = any(member.name == status.tenure.leader for member in members)
    if has_leader and all(read_status(member) == status for member in members[1:]):
        return status
    return None


def request_hand_over(via: Node, successor: Node) -> None:
    body = json.dumps({"to": successor.name})
    headers = {"Content-Type": "application/json"}

    connection = HTTPConnection(via.http.address, timeout=TIMEOUT_SECONDS)
    with closing(connection):
        try:
            connection.request("POST", "/api/v1/replicas/hand-over", body, headers)
            response = connection.getresponse()
            answer = response.read()
        except (OSError, HTTPException) as error:
            raise Failure(f"hand-over through {via.name} failed: {error!r}") from error

    if response.status != HTTPStatus.ACCEPTED:
        raise Failure(f"hand-over through {via.name} was refused: {answer!r}")
