"""Consumers in threads, which do not read their sockets while they are busy."""

import asyncio
import threading
import time
from concurrent.futures import Future
from typing import Any

import pika

from wrappers import Json, describe

POLL_SECONDS = 0.05


class Worker:
    """Acknowledges each message after `work_ms`, and the first after `busy_ms` more."""

    def __init__(self, port: int, step: Json) -> None:
        self.messages: list[Json] = []
        self._port = port
        self._step = step
        self._has_started: Future[None] = Future()
        self._has_ended: Future[None] = Future()
        self._should_stop = False

    async def start(self) -> None:
        threading.Thread(target=self._run, daemon=True).start()
        await asyncio.wrap_future(self._has_started)

    async def stop(self) -> None:
        self._should_stop = True
        await asyncio.wrap_future(self._has_ended)

    def _run(self) -> None:
        try:
            self._consume()
        except pika.exceptions.AMQPError as error:
            self.messages.append({"error": repr(error)})
        finally:
            if not self._has_started.done():
                self._has_started.set_result(None)
            self._has_ended.set_result(None)

    def _consume(self) -> None:
        parameters = pika.ConnectionParameters("127.0.0.1", self._port, heartbeat=0)
        with pika.BlockingConnection(parameters) as connection:
            channel = connection.channel()
            channel.basic_qos(prefetch_count=self._step["prefetch"])
            channel.basic_consume(self._step["queue"], self._on_message)
            self._has_started.set_result(None)

            while not self._should_stop:
                connection.process_data_events(POLL_SECONDS)

    def _on_message(
        self, channel: Any, method: Any, properties: Any, body: bytes
    ) -> None:
        busy_ms = 0 if self.messages else self._step.get("busy_ms", 0)
        time.sleep((busy_ms + self._step.get("work_ms", 0)) / 1000)

        channel.basic_ack(method.delivery_tag)
        self.messages.append(describe(method, properties, body))


async def join(workers: list[Worker], count: int, timeout_seconds: float) -> list[Json]:
    """Stops the workers when they have `count` messages, or get none for the timeout."""
    received = 0
    deadline = time.monotonic() + timeout_seconds
    while received < count and time.monotonic() < deadline:
        await asyncio.sleep(POLL_SECONDS)

        total = sum(len(worker.messages) for worker in workers)
        if total > received:
            received = total
            deadline = time.monotonic() + timeout_seconds

    await asyncio.gather(*(worker.stop() for worker in workers))
    return [message for worker in workers for message in worker.messages]
