"""The waits with which a script lets the broker finish the effects of a step."""

import asyncio
import os

import pika

from wrappers import Channel, Connection, Json, Login

# The pause between two looks at a broker that may still be working.
QUIET_SECONDS = 0.005

# A timeout allows for this many steps of a slow cluster.
LAGS_PER_TIMEOUT = 10

BARRIER_QUEUE = f"barrier-{os.getpid()}"


class Node:
    """A connection to one node, on which a confirm shows that the node has flushed."""

    def __init__(self, port: int, connection: Connection, channel: Channel) -> None:
        self.port = port
        self.connection = connection
        self._channel = channel

    @classmethod
    async def connect(cls, port: int) -> "Node":
        connection = await Connection.open(port, Login())
        channel = await Channel.open(connection)

        await channel.call(
            "queue_declare",
            queue=BARRIER_QUEUE,
            durable=True,
            arguments={"x-queue-type": "quorum", "x-max-length": 1},
        )
        await channel.call("confirm_delivery", ack_nack_callback=channel.on_reply)
        return cls(port, connection, channel)

    async def flush(self) -> None:
        await self._channel.await_reply(self._publish)

    def _publish(self) -> None:
        properties = pika.BasicProperties(delivery_mode=2)
        self._channel.raw.basic_publish("", BARRIER_QUEUE, b"", properties)


class Broker:
    """The broker or cluster of one command, which all its scripts share."""

    def __init__(self, nodes: list[Node], command: Json) -> None:
        self.http_port: int = command["http"]
        self.pace: int = command["pace"]
        # How much longer a slow cluster takes for work that no reply waits for.
        self.lag_seconds: float = command["lagMs"] * self.pace / 1000
        self._nodes = nodes
        self._flushing = asyncio.Lock()
        self._flushes_begun = 0

    @classmethod
    async def connect(cls, command: Json) -> "Broker":
        return cls([await Node.connect(port) for port in command["ports"]], command)

    def port_of(self, node: int) -> int:
        """Returns a node's port. A single broker stands for every node."""
        return self._nodes[node % len(self._nodes)].port

    async def close(self) -> None:
        for node in self._nodes:
            await node.connection.close()

    def timeout(self, seconds: float) -> float:
        """Lengthens a timeout for the pace, and for a slow cluster."""
        return seconds * self.pace + LAGS_PER_TIMEOUT * self.lag_seconds

    async def pause(self) -> None:
        await asyncio.sleep(QUIET_SECONDS * self.pace * self.pace + self.lag_seconds)

    async def flush(self) -> None:
        """Waits until the writes that the broker has begun are on disk.

        RabbitMQ's quorum queues share one log, as all queues of Packhorse do. So
        one confirm covers them all, and the wait grows with the machine's load.
        """
        begun = self._flushes_begun
        async with self._flushing:
            if self._flushes_begun > begun:
                return

            self._flushes_begun += 1
            await asyncio.gather(*(node.flush() for node in self._nodes))
