"""A Celery worker with its default pool, and a submitter with confirms."""

import os
import signal
import threading
import time
from contextlib import suppress

from billiard import active_children
from celery import Celery, current_task, signals
from instance import POLL_SECONDS, Instance

GRACE_SECONDS = 20

instance = Instance()
app = Celery("ledger", broker=instance.settings["url"])
app.conf.task_default_queue = instance.destinations[0]
app.conf.task_acks_late = instance.mode == "late"


def work(body: str) -> None:
    instance.process(body, current_task.request.delivery_info["redelivered"])


task = app.task(work, name="work")


def produce() -> None:
    # Without confirms, a broker promises nothing about a task.
    app.conf.broker_transport_options = {"confirm_publish": True}

    while instance.has_work():
        number = instance.begin_send()
        task.delay(instance.body(number))
        instance.record("confirmed", number)


def consume() -> None:
    signals.worker_ready.connect(on_ready)
    worker = app.Worker(
        hostname=instance.settings["client_id"],
        concurrency=len(instance.values("sources")),
    )
    with suppress(SystemExit):
        worker.start()


def on_ready(**_details: object) -> None:
    instance.ready()
    threading.Thread(target=shut_down_on_request, daemon=True).start()


def shut_down_on_request() -> None:
    while instance.has_work():
        time.sleep(POLL_SECONDS)
    os.kill(os.getpid(), signal.SIGTERM)

    # A shutdown can abandon a large task halfway through the pipe to a pool process.
    # That process then waits for the rest, and the worker waits for that process.
    time.sleep(GRACE_SECONDS)
    for child in active_children():
        instance.record("note", "a pool process did not stop")
        os.kill(child.pid, signal.SIGKILL)


if __name__ == "__main__":
    instance.run(produce, consume)
