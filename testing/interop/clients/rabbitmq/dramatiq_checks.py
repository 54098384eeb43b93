"""Dramatiq with default settings. It has no publish/subscribe, and passes results on by callbacks."""

import os
import queue
import time

import dramatiq
from dramatiq.brokers.rabbitmq import RabbitmqBroker

broker = RabbitmqBroker(url=f"amqp://{os.environ['AMQP']}")
dramatiq.set_broker(broker)
seen = queue.Queue()


@dramatiq.actor
def note(*arguments):
    seen.put(arguments[-1])


@dramatiq.actor
def double(text):
    return text * 2


@dramatiq.actor(max_retries=1, min_backoff=100)
def fail():
    seen.put("attempt")
    raise ValueError("fails each time")


def take(count):
    return sorted(seen.get(timeout=60) for _ in range(count))


worker = dramatiq.Worker(broker)
worker.start()
dramatiq.group(note.message(number) for number in range(100)).run()
assert take(100) == list(range(100))

double.send_with_options(args=("ah",), on_success=note)
assert take(1) == ["ahah"]

fail.send()
assert take(2) == ["attempt"] * 2
letter = next(broker.connection.channel().consume("default.XQ", inactivity_timeout=60))
assert letter[1].headers["x-first-death-reason"] == "rejected"

started = time.monotonic()
note.send_with_options(args=("now",), delay=500)
assert take(1) == ["now"] and time.monotonic() - started > 0.49
worker.stop()
print("work queue, callback, retry, dead letter and delay")
