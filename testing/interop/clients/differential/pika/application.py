"""The connections of one script, and its view of the queues."""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from broker import Broker
from wrappers import Channel, Closed, Connection, Json, Login

NOT_FOUND = 404

# How long a confirm, an expiry or a deletion may take before it counts as missing.
OVERDUE_SECONDS = 2


@dataclass
class Queue:
    """A queue that the script has declared, and that may still exist."""

    is_durable: bool
    is_quorum: bool
    is_auto_delete: bool
    # The connection of an exclusive queue.
    owner: str | None
    # Whether it has a time to live that ends within a step.
    expires_messages: bool

    def counts(self, declare_ok: Any) -> list[int]:
        """Returns the number of ready messages, and that of consumers.

        RabbitMQ's quorum queues count every channel that holds a message.
        """
        if self.is_quorum:
            return [declare_ok.message_count]
        return [declare_ok.message_count, declare_ok.consumer_count]


class Application:
    """Opens connections and channels when a step needs them.

    A channel's name, such as `a1`, begins with the letter of its connection.
    """

    def __init__(self, broker: Broker) -> None:
        self.broker = broker
        # The node of a cluster that each connection goes to.
        self.nodes: dict[str, int] = {}
        self.login_of: Callable[[str], Login] = lambda _connection: Login()
        self.connections: dict[str, Connection] = {}
        self.channels: dict[str, Channel] = {}
        self.queues: dict[str, Queue] = {}
        # The ready messages and the consumers of each queue after the latest step.
        self.counts: dict[str, list[int]] = {}
        self._counters: dict[str, Channel] = {}

    async def connection(self, name: str) -> Connection:
        if name not in self.connections or not self.connections[name].is_open:
            port = self.broker.port_of(self.nodes.get(name, 0))
            self.connections[name] = await Connection.open(port, self.login_of(name))
        return self.connections[name]

    async def channel(self, name: str) -> Channel:
        if name not in self.channels:
            self.channels[name] = await Channel.open(await self.connection(name[0]))
        return self.channels[name]

    async def counter(self, connection: str = "a") -> Channel:
        """Returns a channel that no step uses."""
        if connection not in self._counters or not self._counters[connection].is_open:
            opened = await Channel.open(await self.connection(connection))
            self._counters[connection] = opened
        return self._counters[connection]

    async def close_channel(self, channel: Channel) -> None:
        await self._hand_over(channel)
        await channel.close()
        await self.await_quiet()

    def shares_a_queue(self, channel: Channel) -> bool:
        queues = set(channel.consumers.values())
        return any(
            other is not channel and not queues.isdisjoint(other.consumers.values())
            for other in self.channels.values()
        )

    async def _hand_over(self, channel: Channel) -> None:
        """Cancels consumers ahead of a close, with which their successors would race."""
        if not channel.is_open or not self.shares_a_queue(channel):
            return

        for tag in list(channel.consumers):
            await channel.cancel(tag)
        await self.await_quiet()

    async def close_connection(self, name: str, is_abrupt: bool = False) -> None:
        """Closes all but one channel first, because they would end in any order."""
        channels = [
            channel
            for channel_name, channel in sorted(self.channels.items())
            if channel_name[0] == name and (channel.consumers or channel.held)
        ]
        for channel in channels[:-1]:
            await self.close_channel(channel)
        if channels and not is_abrupt:
            await self._hand_over(channels[-1])

        if connection := self.connections.pop(name, None):
            await (connection.abort() if is_abrupt else connection.close())

        for queue in self.queues.values():
            if queue.owner == name:
                queue.owner = ""

    def take_events(self) -> Json:
        """Returns what each channel has received, and forgets the closed ones."""
        events: Json = {}
        for name, channel in list(self.channels.items()):
            received = channel.take_events()
            if not channel.is_open:
                received["closed"] = channel.close_code
                del self.channels[name]
            if received:
                events[name] = received
        return events

    async def await_quiet(self) -> None:
        """Waits until two looks at the broker in a row find the same state."""
        deadline = time.monotonic() + self.broker.timeout(OVERDUE_SECONDS)
        previous = None

        while True:
            self.counts = await self._count()
            await self._receive()

            state = (self.counts, self._event_count())
            is_overdue = time.monotonic() > deadline
            if state == previous and (is_overdue or not self._expects_more()):
                return
            if state == previous:
                await asyncio.sleep(0.03)
            previous = state

            await asyncio.gather(self.broker.flush(), self.broker.pause())

    def _event_count(self) -> int:
        return sum(
            len(events)
            for channel in self.channels.values()
            for events in channel.events.values()
        )

    def _expects_more(self) -> bool:
        if any(it.is_open and it.unconfirmed for it in self.channels.values()):
            return True

        for name, queue in self.queues.items():
            has_lost_owner = queue.owner == ""
            if has_lost_owner or (queue.expires_messages and self.counts[name][0] > 0):
                return True
        return False

    async def _receive(self) -> None:
        """Receives the deliveries that the broker has already sent."""
        for channel in self.channels.values():
            if channel.consumers:
                await self.round_trip(channel)

    @staticmethod
    async def round_trip(channel: Channel) -> None:
        try:
            await channel.round_trip()
        except Closed:
            return

    async def _count(self) -> dict[str, list[int]]:
        counts = {}
        for name, queue in list(self.queues.items()):
            try:
                channel = await self.counter(queue.owner or "a")
                reply = await channel.call("queue_declare", queue=name, passive=True)
                counts[name] = queue.counts(reply)
            except Closed as error:
                if error.code == NOT_FOUND:
                    del self.queues[name]
                else:
                    counts[name] = [0, -error.code]
        return counts
