"""The steps of the STOMP rows with stomp.py: one JSON command per line in, one answer out."""

import json
import os
import queue
import sys
import traceback

import stomp

TIMEOUT_S = 60
AWKWARD = "a:b\\c\né"


class Session(stomp.ConnectionListener):
    """A connection whose frames can be awaited."""

    def __init__(self, job, kind=stomp.Connection12, password=None, **headers):
        self.messages, self.answers = queue.Queue(), queue.Queue()
        hosts = [("127.0.0.1", job["port"])]
        if job["websocket"]:
            os.environ["WEBSOCKET_CLIENT_CA_BUNDLE"] = job["ca"] or ""
            kind = stomp.WSStompConnection
        self.connection = kind(hosts)
        if job["ca"]:
            self.connection.set_ssl(hosts, ca_certs=job["ca"])
        self.connection.set_listener("", self)
        self.connection.connect(job["user"], password or job["password"], headers=headers)
        self.greeting = self.answers.get(timeout=TIMEOUT_S)

    def on_message(self, frame):
        self.messages.put(frame)

    def on_receipt(self, frame):
        self.answers.put(frame)

    on_connected = on_error = on_receipt

    def call(self, method, *arguments, **headers):
        """Sends a frame and waits for its receipt."""
        getattr(self.connection, method)(*arguments, receipt=method, **headers)
        answer = self.answers.get(timeout=TIMEOUT_S)
        assert (answer.cmd, answer.headers.get("receipt-id")) == ("RECEIPT", method), answer

    def expect(self, body):
        """Returns the headers of the next message."""
        message = self.messages.get(timeout=TIMEOUT_S)
        assert message.body == body, (message.headers, message.body[:50])
        return message.headers


def bodies(job):
    return [f"é {number}" for number in range(job["count"])] + ["large" * 220_000]


def send(job):
    assert Session(job, password="wrong").greeting.cmd == "ERROR"
    session = Session(job)
    for body in bodies(job):
        session.connection.send(f"/queue/{job['name']}", body, note=AWKWARD)
    session.call("disconnect")


def receive(job):
    session = Session(job)
    session.call("subscribe", f"/queue/{job['name']}", "1", ack="client-individual")
    for body in bodies(job):
        headers = session.expect(body)
        assert headers["note"] == AWKWARD, headers
        session.connection.ack(headers["ack"])
    session.call("disconnect")


def transaction(job, kind, names):
    """After an aborted ACK, the client acknowledges the same message again."""
    session = Session(job, kind)
    session.call("subscribe", "/temp-queue/work", id="1", ack="client")
    session.call("send", "/temp-queue/work", "request")
    headers = session.expect("request")
    for end in ("abort", "commit"):
        session.call("begin", end)
        session.call("ack", *(headers[name] for name in names), transaction=end)
        session.call("send", "/temp-queue/work", end, transaction=end)
        session.call(end, end)
    session.expect("commit")
    session.call("disconnect")


def features(job):
    transaction(job, stomp.Connection12, ["ack"])
    if not job["websocket"]:
        transaction(job, stomp.Connection11, ["message-id", "subscription"])
        transaction(job, stomp.Connection10, ["message-id"])
    session = Session(job, **{"client-id": "app"})
    terms = {"ack": "client", "selector": "color = 'red'", "activemq.subscriptionName": "s"}
    session.call("subscribe", "/topic/colors", "1", **terms)
    session.call("unsubscribe", "1")
    for color in ("blue", "red"):
        session.call("send", "/topic/colors", color, color=color)
    session.call("subscribe", "/topic/colors", "1", **terms)
    session.call("nack", session.expect("red")["ack"])
    session.call("disconnect")


for line in sys.stdin:
    command = json.loads(line)
    try:
        {"send": send, "receive": receive, "features": features}[command["do"]](command)
        print(json.dumps({"ok": True}), flush=True)
    except Exception:
        print(json.dumps({"error": traceback.format_exc()}), flush=True)
