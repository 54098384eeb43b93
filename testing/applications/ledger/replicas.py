"""What the members of a replica set report, and the request for a hand-over."""

import json
from contextlib import closing
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException

from cluster import Node
from processes import TIMEOUT_SECONDS, Failure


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


def read_status(member: Node) -> Status | None:
    """Returns the set as a member sees it, if that member serves clients."""
    if not member.is_ready():
        return None

    page = member.get("/api/v1/replicas")
    if page is None:
        return None

    report = json.loads(page)
    if report["leader"] is None:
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
