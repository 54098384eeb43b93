"""Runs the steps of one script, and returns an observation for each.

A step's field `do` names a method below, and `on` names its channel. In names, `$`
stands for the prefix of the script. If `counts` is false, the step neither waits for
the broker to become quiet nor counts the messages in the queues.
"""

import asyncio
import json
from typing import Any

import pika

import workers
from application import Application, Queue
from broker import Broker
from wrappers import Channel, Closed, Delivery, Json

# A time to live below this many milliseconds ends within the step that starts it.
# It is multiplied by the pace. Longer ones outlast the script.
SHORT_TTL_LIMIT_MS = 1000

# How long workers wait for the next message. It exceeds the time for which one is busy.
WORKER_TIMEOUT_SECONDS = 15

UNKNOWN_DELIVERY_TAG = 9999


def options(step: Json, *names: str) -> Json:
    return {name: step[name] for name in names if name in step}


class Script:
    def __init__(self, name: str, broker: Broker) -> None:
        self.prefix = f"{name}-"
        self.application = Application(broker)
        self.exchanges: set[str] = set()
        self.workers: list[workers.Worker] = []
        self.default_queue_type = "classic"
        self.short_ttl_ms = 0
        self.has_published = False
        self.has_published_transient = False
        # After a restart has dropped transient messages, RabbitMQ's classic queues
        # set this flag on the wrong ones.
        self.hides_redelivered = False

    async def run(self, broker: Broker, steps: list[Json]) -> list[Any]:
        self.application.broker = broker
        steps = json.loads(json.dumps(steps).replace("$", self.prefix))
        return [self.normalize(await self.observe(step)) for step in steps]

    async def finish(self, broker: Broker) -> Any:
        """Returns the messages that are left in each queue, and deletes everything."""
        application = self.application
        application.broker = broker
        await workers.join(self.workers, 0, 0)
        for name in sorted(application.connections, reverse=True):
            await application.close_connection(name)
            await application.await_quiet()
        application.take_events()

        reader = await application.channel("a1")
        for name in list(application.queues):
            await self.attempt(reader.consume(name, name, no_ack=True))
        await application.await_quiet()
        left = application.take_events()

        await reader.close()
        await self.delete_all(list(application.queues), list(self.exchanges))
        for connection in application.connections.values():
            await connection.close()
        return self.normalize(left)

    def normalize(self, observation: Json) -> Any:
        def hide_flag(value: Json) -> Json:
            if self.hides_redelivered:
                value.pop("redelivered", None)
            return value

        text = json.dumps(observation).replace(self.prefix, "$")
        return json.loads(text, object_hook=hide_flag)

    @staticmethod
    async def attempt(operation: Any) -> Any:
        """Returns the result of an operation. An error shows as a closed channel."""
        try:
            return await operation
        except Closed:
            return None

    async def observe(self, step: Json) -> Json:
        application = self.application
        operation = getattr(self, f"do_{step['do']}")
        observation: Json = {}

        if "on" in step:
            channel = await application.channel(step["on"])
            result = await self.attempt(operation(channel, step))
            if step.get("close"):
                if not self.can_hurry(channel):
                    await application.await_quiet()
                await application.close_channel(channel)
        else:
            result = await operation(step)

        if result is not None:
            observation["result"] = result
        if self.has_published and step.get("counts", True):
            await application.await_quiet()
            observation["queues"] = application.counts
        return observation | application.take_events()

    def can_hurry(self, channel: Channel) -> bool:
        """Returns whether no delivery can race with closing the channel at once."""
        counts = self.application.counts
        has_backlog = any(
            counts.get(queue, [0])[0] > 0 for queue in channel.consumers.values()
        )
        is_shared = self.application.shares_a_queue(channel)
        # A rejected message may come back to the channel as a dead letter.
        may_get_letters = channel.consumers and len(channel.sources) > 1
        return not (has_backlog or is_shared or may_get_letters or channel.unconfirmed)

    async def delete_all(self, queues: list[str], exchanges: list[str]) -> None:
        for name in queues:
            channel = await self.application.counter()
            await self.attempt(channel.call("queue_delete", queue=name))
        for name in exchanges:
            channel = await self.application.counter()
            await self.attempt(channel.call("exchange_delete", exchange=name))

    def scale_ttl(self, ttl_ms: int) -> int:
        if ttl_ms >= SHORT_TTL_LIMIT_MS:
            return ttl_ms

        ttl_ms *= self.application.broker.pace
        self.short_ttl_ms = max(self.short_ttl_ms, ttl_ms)
        return ttl_ms

    async def outlast_ttl(self) -> None:
        """Waits until the messages that have just arrived are past their time."""
        if self.short_ttl_ms:
            await self.application.await_quiet()
            await asyncio.sleep(self.short_ttl_ms * 1.2 / 1000)

    # Connections

    async def do_place(self, step: Json) -> None:
        """Chooses the nodes of a cluster for the connections that are opened from now on."""
        self.application.nodes.update(step.get("nodes", {}))

    async def do_restart(self, step: Json) -> None:
        """Reconnects, and deletes what only Packhorse keeps across a restart."""
        await self.do_place(step)
        application = self.application
        consumed = {
            queue
            for channel in application.channels.values()
            for queue in channel.consumers.values()
        }
        for name in list(application.connections):
            await application.close_connection(name)
        application.channels.clear()

        queues = [
            name
            for name, queue in application.queues.items()
            if queue.owner is None
            and (not queue.is_durable or (queue.is_auto_delete and name in consumed))
        ]
        await self.delete_all(queues, [])

        self.hides_redelivered = self.has_published_transient

    async def do_disconnect(self, step: Json) -> None:
        await self.do_place(step)
        is_abrupt = step.get("abrupt", False)
        await self.application.close_connection(step["connection"], is_abrupt)
        await self.application.await_quiet()

    async def do_close(self, channel: Channel, _step: Json) -> None:
        await self.application.close_channel(channel)

    # Queues and exchanges

    def is_quorum(self, arguments: Json) -> bool:
        return bool(arguments.get("x-queue-type", self.default_queue_type) == "quorum")

    async def do_declare(self, channel: Channel, step: Json) -> list[int]:
        arguments = dict(step.get("arguments", {}))
        ttl_ms = arguments.get("x-message-ttl")
        if ttl_ms is not None:
            arguments["x-message-ttl"] = self.scale_ttl(ttl_ms)
        ttl_ms = step.get("by_policy", {}).get("x-message-ttl", ttl_ms)

        flags = options(step, "queue", "passive", "durable", "exclusive", "auto_delete")
        reply = await channel.call("queue_declare", arguments=arguments, **flags)

        queues = self.application.queues
        if not step.get("passive") or step["queue"] not in queues:
            queues[step["queue"]] = Queue(
                is_quorum=self.is_quorum(arguments),
                is_auto_delete=step.get("auto_delete", False),
                is_durable=step.get("durable", False),
                owner=step["on"][0] if step.get("exclusive") else None,
                expires_messages=ttl_ms is not None and ttl_ms < SHORT_TTL_LIMIT_MS,
            )
        return queues[step["queue"]].counts(reply)

    async def do_purge(self, channel: Channel, step: Json) -> Any:
        reply = await channel.call("queue_purge", queue=step["queue"])
        return reply.message_count

    async def do_delete(self, channel: Channel, step: Json) -> Any:
        flags = options(step, "queue", "if_unused", "if_empty")
        reply = await channel.call("queue_delete", **flags)
        await self.application.await_quiet()
        return reply.message_count

    async def do_declare_exchange(self, channel: Channel, step: Json) -> None:
        flags = options(step, "passive", "durable", "auto_delete", "internal")
        await channel.call(
            "exchange_declare",
            exchange=step["exchange"],
            exchange_type=step.get("type", "direct"),
            arguments=step.get("arguments"),
            **flags,
        )
        self.exchanges.add(step["exchange"])

    async def do_delete_exchange(self, channel: Channel, step: Json) -> None:
        await channel.call("exchange_delete", **options(step, "exchange", "if_unused"))

    async def do_bind(self, channel: Channel, step: Json) -> None:
        """Binds or unbinds a `queue`, or the exchange `destination`."""
        binding = {"routing_key": step["key"], "arguments": step.get("arguments")}
        if "queue" in step:
            target = options(step, "queue", "exchange")
            await channel.call(f"queue_{step['do']}", **target, **binding)
        else:
            target = {"source": step["exchange"], "destination": step["destination"]}
            await channel.call(f"exchange_{step['do']}", **target, **binding)

    do_unbind = do_bind

    # Publishing

    async def do_confirm(self, channel: Channel, _step: Json) -> None:
        await channel.select_confirms()

    async def do_select_tx(self, channel: Channel, _step: Json) -> None:
        await channel.call("tx_select")
        if not channel.is_transacted:
            channel.is_transacted = True
            channel.held_after_rollback = list(channel.held)

    async def do_publish(self, channel: Channel, step: Json) -> None:
        """Publishes `count` messages, numbered from `first`, without waiting."""
        properties = dict(step.get("properties", {}))
        if "expiration" in properties:
            properties["expiration"] = str(self.scale_ttl(properties["expiration"]))

        self.has_published = True
        self.has_published_transient |= properties.get("delivery_mode") != 2
        for number in range(step["first"], step["first"] + step.get("count", 1)):
            channel.publish(
                f"m{number}".ljust(step.get("size", 0), "."),
                exchange=step.get("exchange", ""),
                routing_key=step["key"],
                mandatory=step.get("mandatory", False),
                properties=pika.BasicProperties(**properties),
            )

        await channel.round_trip()
        await self.outlast_ttl()

    async def do_commit(self, channel: Channel, _step: Json) -> None:
        await channel.call("tx_commit")
        channel.held_after_rollback = list(channel.held)
        await self.outlast_ttl()

    async def do_rollback(self, channel: Channel, _step: Json) -> None:
        await channel.call("tx_rollback")
        channel.held = list(channel.held_after_rollback)

    # Consuming

    async def do_qos(self, channel: Channel, step: Json) -> None:
        is_global = step.get("global", False)
        await channel.call(
            "basic_qos", prefetch_count=step["count"], global_qos=is_global
        )

    async def do_consume(self, channel: Channel, step: Json) -> None:
        await channel.consume(
            step["consumer"],
            step["queue"],
            step.get("no_ack", False),
            **options(step, "exclusive", "arguments"),
        )

    async def do_cancel(self, channel: Channel, step: Json) -> None:
        await channel.cancel(step["consumer"])
        await self.application.await_quiet()

    async def do_get(self, channel: Channel, step: Json) -> Json | None:
        return await channel.get(step["queue"], step.get("no_ack", False))

    async def do_recover(self, channel: Channel, _step: Json) -> None:
        channel.held = []
        channel.held_after_rollback = []
        await channel.call("basic_recover", requeue=True)

    async def do_ack_unknown(self, channel: Channel, _step: Json) -> None:
        channel.raw.basic_ack(UNKNOWN_DELIVERY_TAG)
        await channel.round_trip()

    async def do_ack(self, channel: Channel, step: Json) -> list[str]:
        """Settles the unacknowledged message at `index`, which wraps around.

        With `multiple`, it also settles the earlier ones.
        """
        if not channel.held:
            return []

        index = step.get("index", 0) % len(channel.held)
        start = 0 if step.get("multiple") else index
        chosen = channel.held[start : index + 1]
        del channel.held[start : index + 1]

        # The tags of two consumers may be interleaved in any way.
        last = max(chosen, key=lambda delivery: delivery.tag)
        if step.get("multiple") and all(it.tag > last.tag for it in channel.held):
            settle(channel, step, last, multiple=True)
        else:
            for delivery in chosen:
                settle(channel, step, delivery, multiple=False)

        if not (step.get("close") and self.can_hurry(channel)):
            await channel.round_trip()
        return [delivery.body for delivery in chosen]

    do_nack = do_ack
    do_reject = do_ack

    # Workers

    async def do_start_worker(self, step: Json) -> None:
        worker = workers.Worker(self.application.broker.port_of(step["node"]), step)
        self.workers.append(worker)
        await worker.start()
        await self.application.await_quiet()

    async def do_join_workers(self, step: Json) -> list[Json]:
        timeout = self.application.broker.timeout(WORKER_TIMEOUT_SECONDS)
        messages = await workers.join(self.workers, step["count"], timeout)
        self.workers = []
        return messages if step["ordered"] else sorted(messages, key=json.dumps)


def settle(channel: Channel, step: Json, delivery: Delivery, multiple: bool) -> None:
    requeue = step.get("requeue", False)
    if step["do"] == "ack":
        channel.raw.basic_ack(delivery.tag, multiple)
    elif step["do"] == "nack":
        channel.raw.basic_nack(delivery.tag, multiple, requeue)
    else:
        channel.raw.basic_reject(delivery.tag, requeue)
