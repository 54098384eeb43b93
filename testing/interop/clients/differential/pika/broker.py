"""The waits with which a script lets the broker finish the effects of a step."""

import asyncio
import os

import pika

from wrappers import Channel, Connection

# The pause between two looks at a broker that may still be working.
QUIET_SECONDS = 0.005

BARRIER_QUEUE = f"barrier-{os.getpid()}"


class Broker:
    """The broker of one command, with a channel that all its scripts share."""

    def __init__(
        self, port: int, pace: int, connection: Connection, channel: Channel
    ) -> None:
        self.port = port
        self.pace = pace
        self._connection = connection
        self._channel = channel
        self._flushing = asyncio.Lock()
        self._flushes_begun = 0

    @classmethod
    async def connect(cls, port: int, pace: int) -> "Broker":
        connection = await Connection.open(port)
        channel = await Channel.open(connection)

        await channel.call(
            "queue_declare",
            queue=BARRIER_QUEUE,
            durable=True,
            arguments={"x-queue-type": "quorum", "x-max-length": 1},
        )
        await channel.call("confirm_delivery", ack_nack_callback=channel.on_reply)
        return cls(port, pace, connection, channel)

    async def close(self) -> None:
        await self._connection.close()

    async def pause(self) -> None:
        await asyncio.sleep(QUIET_SECONDS * self.pace * self.pace)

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
            await self._channel.await_reply(self._publish)

    def _publish(self) -> None:
        properties = pika.BasicProperties(delivery_mode=2)
        self._channel.raw.basic_publish("", BARRIER_QUEUE, b"", properties)
