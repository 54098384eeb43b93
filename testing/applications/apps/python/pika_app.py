"""pika's blocking connection, with a channel for each consumer."""

import pika
from instance import POLL_SECONDS, Instance, PlannedFailure
from pika.adapters.blocking_connection import BlockingChannel

PERSISTENT = pika.BasicProperties(delivery_mode=pika.DeliveryMode.Persistent)

instance = Instance()


def connect() -> pika.BlockingConnection:
    return pika.BlockingConnection(
        [pika.URLParameters(url) for url in instance.values("url")]
    )


def declare(channel: BlockingChannel) -> None:
    channel.queue_declare(instance.settings["output"], durable=True)
    for name in instance.destinations:
        channel.queue_declare(name, durable=True)
        if instance.flag("topic"):
            channel.exchange_declare(name, "fanout", durable=True)
            channel.queue_bind(name, name)


def produce() -> None:
    with connect() as connection:
        channel = connection.channel()
        declare(channel)
        channel.confirm_delivery()

        while instance.has_work():
            number = instance.begin_send()
            name = instance.destination(number)
            exchange = name if instance.flag("topic") else ""
            channel.basic_publish(exchange, name, instance.body(number), PERSISTENT)
            instance.record("confirmed", number)


def consume() -> None:
    with connect() as connection:
        declare(connection.channel())
        for source in instance.values("sources"):
            channel = connection.channel()
            if instance.mode == "transacted":
                channel.tx_select()
            channel.basic_consume(source, on_message, auto_ack=instance.mode == "none")

        instance.sleep("late_ms")
        instance.ready()
        while instance.has_work():
            connection.process_data_events(POLL_SECONDS)


def on_message(
    channel: BlockingChannel,
    delivery: pika.spec.Basic.Deliver,
    _properties: pika.BasicProperties,
    body: bytes,
) -> None:
    # pika hands out everything that it has buffered before it returns to the loop.
    if not instance.has_work():
        return

    try:
        number = instance.process(body.decode(), delivery.redelivered)
    except PlannedFailure:
        channel.basic_nack(delivery.delivery_tag)
        if instance.mode == "transacted":
            channel.tx_commit()
        return

    if instance.flag("moves"):
        channel.basic_publish("", instance.settings["output"], body, PERSISTENT)
    if instance.mode != "none":
        channel.basic_ack(delivery.delivery_tag, multiple=instance.mode == "client")
    if instance.mode == "transacted":
        channel.tx_commit()
        instance.record("committed", number)


if __name__ == "__main__":
    instance.run(produce, consume)
