"""Reads the movers' output and the dead letters, with a client that hides no repeat."""

import re
from collections.abc import Iterator

import pika
from processes import Failure

from .deployments import Deployment

NOT_FOUND = 404


def drain(deployment: Deployment, queue: str) -> list[int]:
    """Removes the messages of a queue on all nodes, and returns their numbers."""
    numbers: list[int] = []

    def is_drained() -> bool:
        for node in deployment.serving:
            try:
                for body in read_available(node.clients.address, queue):
                    numbers.append(number_of(body))
            except pika.exceptions.AMQPConnectionError:
                # A node refuses while it catches up with its cluster.
                return False

        # A message may be on its way between nodes.
        depths = deployment.depths()
        return depths is not None and depths[queue] == 0

    deployment.processes.wait_until(f"{queue} is read to its end", is_drained)
    return numbers


def read_available(address: str, queue: str) -> Iterator[bytes]:
    parameters = pika.URLParameters(f"amqp://{address}/?stack_timeout=120")
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        try:
            while body := channel.basic_get(queue, auto_ack=True)[2]:
                yield body
        except pika.exceptions.ChannelClosedByBroker as error:
            if error.reply_code != NOT_FOUND:
                raise Failure(f"cannot read {queue}: {error!r}") from error


def number_of(body: bytes) -> int:
    # Celery wraps the text in JSON.
    found = re.search(rb"(\d+) ", body)
    if found is None:
        raise Failure(f"no application has sent the body {body[:80]!r}")
    return int(found[1])
