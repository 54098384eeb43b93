"""A Celery application with default settings. As a program, it submits tasks."""

import os
import signal
import time
from pathlib import Path

from celery import Celery, current_task

app = Celery("tasks", broker=os.environ["CELERY_BROKER_URL"])


def record(line: str) -> None:
    with open("celery.ledger", "a") as ledger:
        ledger.write(line + "\n")


def work(number: int) -> None:
    request = current_task.request
    record(f"received {number} a {request.id} {request.delivery_info['redelivered']}")


task = app.task(work, name="work")


def submit() -> None:
    # Without confirms, a broker promises nothing about a task.
    app.conf.broker_transport_options = {"confirm_publish": True}

    number = 0
    while not Path("stop").exists():
        task.delay(number)
        record(f"confirmed {number}")
        number += 1
        time.sleep(0.05)

    record("stopped")
    signal.pause()


if __name__ == "__main__":
    submit()
