"""Reads the movers' output and the dead letters, with a client that hides no repeat."""

import re
from collections.abc import Iterator

import pika
from processes import Failure

from .deployments import Deployment

NOT_FOUND = 404


def drain(deployment: Deployment, queue: str) -> list[bytes]:
    """Removes the messages of a queue on all nodes, and returns their bodies."""
    bodies: list[bytes] = []

    def is_drained() -> bool:
        for node in deployment.serving:
            url = f"amqp://{node.clients.address}/?stack_timeout=120"
            try:
                connection = pika.BlockingConnection(pika.URLParameters(url))
            except pika.exceptions.AMQPConnectionError:
                # A node refuses while it catches up with its cluster.
                return False
            bodies.extend(read_and_close(connection, queue))

        # A message may be on its way between nodes.
        depths = deployment.depths()
        return depths is not None and depths[queue] == 0

    deployment.processes.wait_until(f"{queue} is read to its end", is_drained)
    return bodies


def read_and_close(connection: pika.BlockingConnection, queue: str) -> Iterator[bytes]:
    """Fails after an error, because the message in flight could have been a repeat."""
    try:
        with connection:
            channel = connection.channel()
            method, _, body = channel.basic_get(queue, auto_ack=True)
            while method is not None:
                yield body
                method, _, body = channel.basic_get(queue, auto_ack=True)
    except pika.exceptions.AMQPError as error:
        is_refusal = isinstance(error, pika.exceptions.ChannelClosedByBroker)
        if not is_refusal or error.reply_code != NOT_FOUND:
            raise Failure(f"cannot read {queue}: {error!r}") from error


def is_celery_event(body: bytes) -> bool:
    """A worker's last event becomes a dead letter if it crosses the deletion of its queue."""
    return body.startswith(b'{"hostname": "celery@')


def number_of(body: bytes) -> int:
    # Celery wraps the text in JSON.
    found = re.search(rb"(\d+) ", body)
    if found is None:
        raise Failure(f"no application has sent the body {body[:80]!r}")
    return int(found[1])
