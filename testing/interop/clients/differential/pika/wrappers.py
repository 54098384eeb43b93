"""Awaitable connections and channels, which record what the broker sends unasked."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pika
from pika.adapters.asyncio_connection import AsyncioConnection

Json = dict[str, Any]

# Bounds a broker that hangs. No correct run comes near it.
REPLY_TIMEOUT_SECONDS = 40

# An observation has the length of a body from this size on.
LARGE_BODY_BYTES = 1000


class Closed(Exception):
    """The channel or its connection ended before the reply."""

    def __init__(self, code: int) -> None:
        self.code = code


def close_code(reason: Exception) -> int:
    """Returns the reply code of a close, or 0 for a lost connection."""
    return int(getattr(reason, "reply_code", 0))


class Endpoint:
    """A channel or a connection, which waits for one reply at a time."""

    def __init__(self) -> None:
        self.close_code: int | None = None
        self._reply: asyncio.Future[Any] | None = None

    @property
    def is_open(self) -> bool:
        return self.close_code is None

    def on_reply(self, *values: Any) -> None:
        if self._reply is not None and not self._reply.done():
            self._reply.set_result(values[0])

    def on_close(self, _source: Any, reason: Exception) -> None:
        self.close_code = close_code(reason)
        if self._reply is not None and not self._reply.done():
            self._reply.set_exception(Closed(self.close_code))

    async def await_reply(self, request: Callable[[], Any]) -> Any:
        if self.close_code is not None:
            raise Closed(self.close_code)

        self._reply = asyncio.get_running_loop().create_future()
        request()
        return await asyncio.wait_for(self._reply, REPLY_TIMEOUT_SECONDS)

    async def await_close(self, request: Callable[[], Any]) -> None:
        try:
            await self.await_reply(request)
        except Closed:
            return


@dataclass
class Delivery:
    """A message that has not been acknowledged."""

    tag: int
    consumer: str
    body: str


def describe(method: Any, properties: Any, body: bytes) -> Json:
    """Returns what an application can see of a message."""
    message: Json = {
        "body": body.decode().rstrip("."),
        "exchange": method.exchange,
        "key": method.routing_key,
    }
    if len(body) >= LARGE_BODY_BYTES:
        message["bytes"] = len(body)
    if getattr(method, "redelivered", False):
        message["redelivered"] = True

    for name, value in vars(properties).items():
        if value is not None and value != {}:
            message[name] = value

    # The two brokers do not run a step at the same time.
    for death in message.get("headers", {}).get("x-death", []):
        death["time"] = type(death.get("time")).__name__
    return message


class Channel(Endpoint):
    def __init__(self) -> None:
        super().__init__()
        self.raw: Any = None
        # The queue of each consumer, by tag.
        self.consumers: dict[str, str] = {}
        # The queues from which the channel has consumed or fetched.
        self.sources: set[str] = set()
        # Unacknowledged deliveries. Those of the running step are in `arrived`.
        self.held: list[Delivery] = []
        self.arrived: list[Delivery] = []
        # What was unacknowledged when the transaction began, or has arrived since.
        self.held_after_rollback: list[Delivery] = []
        self.is_transacted = False
        self.is_confirming = False
        # The bodies of unconfirmed messages, by sequence number.
        self.unconfirmed: dict[int, str] = {}
        self.published = 0
        self.events: dict[str, list[Any]] = {}

    @classmethod
    async def open(cls, connection: "Connection") -> "Channel":
        channel = cls()

        def request() -> None:
            channel.raw = connection.raw.channel(on_open_callback=channel.on_reply)
            channel.raw.add_on_close_callback(channel.on_close)

        await channel.await_reply(request)
        channel.raw.add_on_return_callback(channel.on_return)
        channel.raw.add_on_cancel_callback(channel.on_cancel)
        channel.raw.add_callback(channel.on_reply, [pika.spec.Basic.GetEmpty], False)
        return channel

    async def call(self, method: str, **arguments: Any) -> Any:
        """Calls a method of pika's channel, and returns the broker's reply."""
        function = getattr(self.raw, method)
        frame = await self.await_reply(
            lambda: function(callback=self.on_reply, **arguments)
        )
        return frame.method

    async def round_trip(self) -> None:
        """Waits until the broker has read all earlier frames of this channel."""
        await self.await_reply(lambda: self.raw.flow(True, self.on_reply))

    async def close(self) -> None:
        await self.await_close(self.raw.close)

    def record(self, kind: str, event: Any) -> None:
        self.events.setdefault(kind, []).append(event)

    def publish(self, body: str, **arguments: Any) -> None:
        self.raw.basic_publish(body=body, **arguments)
        if self.is_confirming:
            self.published += 1
            self.unconfirmed[self.published] = body.rstrip(".")

    async def select_confirms(self) -> None:
        await self.call("confirm_delivery", ack_nack_callback=self.on_confirm)
        self.is_confirming = True

    async def consume(self, tag: str, queue: str, no_ack: bool, **options: Any) -> None:
        def on_message(
            _channel: Any, method: Any, properties: Any, body: bytes
        ) -> None:
            message = describe(method, properties, body)
            self.record(tag, message)
            if not no_ack:
                self.arrived.append(Delivery(method.delivery_tag, tag, message["body"]))

        await self.call(
            "basic_consume",
            queue=queue,
            on_message_callback=on_message,
            auto_ack=no_ack,
            consumer_tag=tag,
            **options,
        )
        self.consumers[tag] = queue
        self.sources.add(queue)

    async def cancel(self, tag: str) -> None:
        await self.call("basic_cancel", consumer_tag=tag)
        self.consumers.pop(tag, None)

    async def get(self, queue: str, no_ack: bool) -> Json | None:
        def on_message(
            _channel: Any, method: Any, properties: Any, body: bytes
        ) -> None:
            message = describe(method, properties, body)
            if not no_ack:
                self.arrived.append(Delivery(method.delivery_tag, "", message["body"]))
            self.on_reply(message | {"remaining": method.message_count})

        self.sources.add(queue)
        reply = await self.await_reply(
            lambda: self.raw.basic_get(queue, on_message, auto_ack=no_ack)
        )
        return reply if isinstance(reply, dict) else None

    def take_events(self) -> Json:
        """Ends a step. Neither broker orders the deliveries of different consumers."""
        self.arrived.sort(key=lambda delivery: delivery.consumer)
        self.held += self.arrived
        self.held_after_rollback += self.arrived
        self.arrived = []

        events = self.events
        self.events = {}
        for unordered in ("confirmed", "refused", "cancelled"):
            events.get(unordered, []).sort()
        return events

    def on_confirm(self, frame: Any) -> None:
        method = frame.method
        kind = "confirmed" if isinstance(method, pika.spec.Basic.Ack) else "refused"

        numbers = [method.delivery_tag]
        if method.multiple:
            numbers = [it for it in self.unconfirmed if it <= method.delivery_tag]
        for number in numbers:
            self.record(kind, self.unconfirmed.pop(number, f"unknown {number}"))

    def on_return(
        self, _channel: Any, method: Any, properties: Any, body: bytes
    ) -> None:
        # A returned message was not delivered, so it has no field `body`.
        message = describe(method, properties, body)
        message["text"] = message.pop("body")
        self.record("returned", message | {"code": method.reply_code})

    def on_cancel(self, frame: Any) -> None:
        self.consumers.pop(frame.method.consumer_tag, None)
        self.record("cancelled", frame.method.consumer_tag)


@dataclass
class Login:
    host: str = "/"
    user: str = "guest"
    password: str = "guest"


class Connection(Endpoint):
    def __init__(self) -> None:
        super().__init__()
        self.raw: Any = None

    @classmethod
    async def open(cls, port: int, login: Login) -> "Connection":
        connection = cls()
        parameters = pika.ConnectionParameters(
            "127.0.0.1",
            port,
            login.host,
            pika.PlainCredentials(login.user, login.password),
            heartbeat=0,
            socket_timeout=REPLY_TIMEOUT_SECONDS,
            stack_timeout=REPLY_TIMEOUT_SECONDS,
        )

        def request() -> None:
            connection.raw = AsyncioConnection(
                parameters,
                on_open_callback=connection.on_reply,
                on_open_error_callback=connection.on_close,
                on_close_callback=connection.on_close,
            )

        await connection.await_reply(request)
        return connection

    async def close(self) -> None:
        await self.await_close(self.raw.close)

    async def abort(self) -> None:
        """Closes the socket as a crashed application does. pika has no public call."""
        await self.await_close(lambda: self.raw._terminate_stream(ConnectionError()))
