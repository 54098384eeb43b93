"""The steps of the AMQP 0-9-1 rows with pika: one JSON command per line in, one answer out."""

import json
import ssl
import sys
import traceback
from decimal import Decimal

import pika

TIMEOUT_S = 60
HEADERS = {"text": "é", "nested": {"list": [1, None, True]}, "price": Decimal("1.5"), "raw": b"\xff"}


def connect(job, password=None):
    tls = job["ca"] and pika.SSLOptions(ssl.create_default_context(cafile=job["ca"]), "localhost")
    login = pika.PlainCredentials(job["user"], password or job["password"])
    return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", job["port"], "/", login, ssl_options=tls))


def body(number):
    return str(number).encode() * (1 if number else 3_000_000)


def publish(channel, number):
    properties = pika.BasicProperties(delivery_mode=2, headers=HEADERS, app_id="app")
    channel.basic_publish("events", f"order.{number}", body(number), properties, mandatory=True)


def send(job, channel):
    channel.exchange_declare("events", "topic", durable=True)
    channel.queue_declare(job["name"], durable=True)
    channel.queue_bind(job["name"], "events", "order.*")
    for number in range(job["count"]):
        publish(channel, number)


def receive(job, channel):
    publish(channel, job["count"])
    deliveries = channel.consume(job["name"], inactivity_timeout=TIMEOUT_S)
    for number, (method, properties, content) in zip(range(job["count"] + 1), deliveries):
        assert (method.routing_key, properties.headers, properties.app_id) == (f"order.{number}", HEADERS, "app")
        assert content == body(number)
        channel.basic_ack(method.delivery_tag)


def features(job, channel):
    """Refuses a wrong password, and retries a message until its dead-letter exchange has no route."""
    try:
        connect(job, "wrong")
        raise AssertionError("a wrong password was accepted")
    except pika.exceptions.ProbableAuthenticationError:
        pass
    channel.queue_declare("work", arguments={"x-dead-letter-exchange": "amq.direct"})
    channel.queue_declare("wait", arguments={"x-dead-letter-exchange": "", "x-message-ttl": 50})
    channel.queue_bind("wait", "amq.direct", "work")
    channel.basic_publish("", "work", b"job")
    deliveries = channel.consume("work", inactivity_timeout=TIMEOUT_S)
    channel.basic_reject(next(deliveries)[0].delivery_tag, requeue=False)
    method, properties, _ = next(deliveries)
    assert [death["reason"] for death in properties.headers["x-death"]] == ["expired", "rejected"]
    channel.queue_delete("wait")
    channel.queue_declare("DLQ", durable=True)
    channel.basic_reject(method.delivery_tag, requeue=False)
    assert next(channel.connection.channel().consume("DLQ", inactivity_timeout=TIMEOUT_S))[2] == b"job"


for line in sys.stdin:
    command = json.loads(line)
    try:
        with connect(command) as connection:
            confirmed = connection.channel()
            confirmed.confirm_delivery()
            {"send": send, "receive": receive, "features": features}[command["do"]](command, confirmed)
        print(json.dumps({"ok": True}), flush=True)
    except Exception:
        print(json.dumps({"error": traceback.format_exc()}), flush=True)
