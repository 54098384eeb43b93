"""stomp.py, with a subscription for each consumer and a receipt for what must be durable."""

from contextlib import closing, suppress
from queue import Empty, SimpleQueue

import stomp
from instance import POLL_SECONDS, Instance, PlannedFailure
from stomp.utils import Frame

ACK_MODES = {
    "none": "auto",
    "client": "client",
    "individual": "client-individual",
    "transacted": "client-individual",
}

instance = Instance()
prefix = "/topic/" if instance.flag("topic") else "/queue/"


class Session:
    """Passes frames from the client's thread to the application, which may block."""

    def __init__(self, headers: dict[str, str]) -> None:
        self.messages: SimpleQueue[Frame] = SimpleQueue()
        self.replies: SimpleQueue[Exception | None] = SimpleQueue()

        addresses = [address.split(":") for address in instance.values("url")]
        self.connection = stomp.Connection12(
            [(host, int(port)) for host, port in addresses]
        )
        self.connection.set_listener("application", self)
        self.connection.connect(headers=headers)
        self.await_reply()

    def on_message(self, frame: Frame) -> None:
        self.messages.put(frame)

    def on_connected(self, _frame: Frame) -> None:
        self.replies.put(None)

    def on_receipt(self, _frame: Frame) -> None:
        self.replies.put(None)

    def on_error(self, frame: Frame) -> None:
        self.replies.put(ConnectionError(frame.headers.get("message")))

    def on_disconnected(self) -> None:
        self.replies.put(ConnectionError("disconnected"))

    def await_reply(self) -> None:
        if error := self.replies.get():
            raise error

    def close(self) -> None:
        if self.connection.is_connected():
            self.connection.disconnect()
            self.replies.get()


def produce() -> None:
    with closing(Session({})) as session:
        while instance.has_work():
            number = instance.begin_send()
            destination = prefix + instance.destination(number)
            session.connection.send(
                destination, instance.body(number), receipt=str(number)
            )
            session.await_reply()
            instance.record("confirmed", number)


def consume() -> None:
    is_durable = instance.flag("topic")
    login = {"client-id": instance.settings["client_id"]} if is_durable else {}

    with closing(Session(login)) as session:
        for index, source in enumerate(instance.values("sources")):
            headers = {"receipt": f"subscribed-{index}"}
            if is_durable:
                headers["activemq.subscriptionName"] = source
            session.connection.subscribe(
                prefix + source, str(index), ACK_MODES[instance.mode], headers
            )
            session.await_reply()

        instance.sleep("late_ms")
        instance.ready()
        while instance.has_work():
            # No request is pending, so a reply is an error.
            if not session.replies.empty():
                session.await_reply()
            with suppress(Empty):
                handle(session, session.messages.get(timeout=POLL_SECONDS))


def handle(session: Session, frame: Frame) -> None:
    connection = session.connection
    try:
        number = instance.process(
            frame.body, frame.headers.get("redelivered") == "true"
        )
    except PlannedFailure:
        connection.nack(frame.headers["ack"], requeue="true")
        return

    if instance.mode == "transacted":
        transaction = connection.begin()
        if instance.flag("moves"):
            output = "/queue/" + instance.settings["output"]
            connection.send(output, frame.body, transaction=transaction)
        connection.ack(frame.headers["ack"], transaction=transaction)
        connection.commit(transaction, receipt=transaction)
        session.await_reply()
        instance.record("committed", number)
    elif instance.mode != "none":
        connection.ack(frame.headers["ack"])


if __name__ == "__main__":
    instance.run(produce, consume)
