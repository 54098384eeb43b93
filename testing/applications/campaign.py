"""Restarts the nodes of a cluster in turn, under Celery and Spring JMS with XA."""

import argparse
import shutil
import signal
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from cluster import Cluster
from orders import Ledger
from processes import Failure, Processes

MANAGERS = ["atomikos", "narayana"]
PROTOCOLS = ["openwire", "core"]
DOWN_SECONDS = 2


def read_ledgers(directory: Path) -> list[Ledger]:
    shops = [f"{manager}-{protocol}" for manager in MANAGERS for protocol in PROTOCOLS]
    return [Ledger(directory / f"{name}.ledger") for name in ["celery", *shops]]


def start_applications(processes: Processes, address: str) -> None:
    url = f"amqp://{address}"
    for name in ["worker1", "worker2"]:
        worker = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "-n", name]
        processes.start(name, worker, CELERY_BROKER_URL=url)
    processes.start("submitter", [sys.executable, "-m", "tasks"], CELERY_BROKER_URL=url)

    for manager in MANAGERS:
        shop = ["java", "-XX:TieredStopAtLevel=1", "Shop", manager, address]
        processes.start(manager, shop)


def await_progress(processes: Processes) -> None:
    """Waits until every application has both sent and received more."""
    for old in read_ledgers(processes.directory):

        def has_advanced(old: Ledger = old) -> bool:
            new = Ledger(processes.directory / f"{old.name}.ledger")
            return new.confirmed > old.confirmed and new.received > old.received

        processes.wait_until(f"{old.name} makes progress", has_advanced)


def run(processes: Processes, cluster: Cluster, rounds: int) -> None:
    cluster.start()
    start_applications(processes, cluster.balancer.address)
    await_progress(processes)

    for node in cluster.nodes * rounds:
        print(f"{time.strftime('%T')} restarting node {node.name}", flush=True)
        processes.stop(node.name)
        time.sleep(DOWN_SECONDS)
        cluster.start_node(node)
        await_progress(processes)

    (processes.directory / "stop").touch()
    busy_at = time.monotonic()

    # One look at the nodes can miss a message that moves between them.
    def is_quiet() -> bool:
        nonlocal busy_at
        ledgers = read_ledgers(processes.directory)
        is_sending = not all(ledger.has_stopped for ledger in ledgers)
        if is_sending or not all(node.is_drained() for node in cluster.nodes):
            busy_at = time.monotonic()
        return time.monotonic() > busy_at + 3

    processes.wait_until("all queues are empty and no branch is in doubt", is_quiet)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("broker", type=Path, help="the packhorse binary")
    parser.add_argument("--rounds", type=int, default=3, help="rolling restarts")
    parser.add_argument("--store", metavar="URL", help="an empty PostgreSQL database")
    arguments = parser.parse_args()

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="packhorse-applications-"))
    print(f"logs and ledgers are in {directory}, and stay after a failure", flush=True)

    failures = []
    with closing(Processes(directory)) as processes:
        cluster = Cluster(processes, arguments.broker.resolve(), arguments.store)
        try:
            run(processes, cluster, arguments.rounds)
        except Failure as error:
            failures.append(f"{error}; missing messages may still be in the brokers")

    for ledger in read_ledgers(directory):
        print(ledger.summary())
        failures += ledger.violations()
    for failure in failures:
        print(f"FAILED: {failure}")
    if failures:
        return 1

    shutil.rmtree(directory)
    print("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
