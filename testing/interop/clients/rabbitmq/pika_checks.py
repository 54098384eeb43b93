"""The usual patterns with pika's default settings."""

import os
import time

import pika

connection = pika.BlockingConnection(pika.URLParameters(f"amqp://{os.environ['AMQP']}"))
channel = connection.channel()


def consume(queue):
    own = connection.channel()
    own.basic_qos(prefetch_count=1)
    return own, own.consume(queue, inactivity_timeout=60)


channel.queue_declare("work", durable=True)
for body in b"a", b"b":
    channel.basic_publish("", "work", body)
assert [next(consume("work")[1])[2] for _ in range(2)] == [b"a", b"b"]

channel.exchange_declare("news", "fanout")
readers = [channel.queue_declare("", exclusive=True).method.queue for _ in range(2)]
for reader in readers:
    channel.queue_bind(reader, "news")
channel.basic_publish("news", "", b"extra")
assert [next(consume(reader)[1])[2] for reader in readers] == [b"extra"] * 2

replies = []
channel.queue_declare("rpc")
channel.basic_consume("amq.rabbitmq.reply-to", lambda *reply: replies.append(reply[3]), auto_ack=True)
channel.basic_publish("", "rpc", b"ah", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
server, requests = consume("rpc")
_, request, body = next(requests)
server.basic_publish("", request.reply_to, body * 2)
while not replies:
    connection.process_data_events(1)
assert replies == [b"ahah"]

channel.queue_declare("job", arguments={"x-dead-letter-exchange": "amq.direct"})
channel.queue_declare("wait", arguments={"x-dead-letter-exchange": "", "x-message-ttl": 50})
channel.queue_bind("wait", "amq.direct", "job")
channel.basic_publish("", "job", b"")
worker, jobs = consume("job")
worker.basic_reject(next(jobs)[0].delivery_tag, requeue=False)
assert [death["reason"] for death in next(jobs)[1].headers["x-death"]] == ["expired", "rejected"]

channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
channel.queue_bind(channel.queue_declare("due").method.queue, "later")
started = time.monotonic()
channel.basic_publish("later", "", b"now", pika.BasicProperties(headers={"x-delay": 500}))
assert next(consume("due")[1])[2] == b"now" and time.monotonic() - started > 0.49
connection.close()
print("work queue, publish/subscribe, request/reply, retry and delay")
