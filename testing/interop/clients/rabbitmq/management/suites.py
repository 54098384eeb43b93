"""Runs the suite in the working directory, and compares its results with exceptions.toml."""

import base64
import json
import os
import re
import subprocess
import sys
import tomllib
from collections import Counter
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import Literal
from xml.etree import ElementTree

AMQP = os.environ["AMQP"]
HTTP = os.environ["HTTP"]
REPORT = "report.xml"
ALL_RIGHTS = {"configure": ".*", "write": ".*", "read": ".*"}


@dataclass
class Rule:
    """An entry of exceptions.toml."""

    tests: list[str]
    outcome: Literal["excluded", "fails"]
    reason: str


def call(method: str, path: str, body: object = None) -> bytes:
    headers = {
        "Authorization": "Basic " + base64.b64encode(b"guest:guest").decode(),
        "Content-Type": "application/json",
    }
    connection = HTTPConnection(HTTP, timeout=60)
    content = None if body is None else json.dumps(body)
    connection.request(method, f"/api/{path}", content, headers)

    response = connection.getresponse()
    answer = response.read()
    connection.close()
    if response.status >= 300:
        sys.exit(f"{method} {path}: {response.status} {answer.decode()}")
    return answer


def add_user(name: str, tag: str) -> None:
    """Adds a user whose password is its name."""
    call("PUT", f"users/{name}", {"password": name, "tags": tag})
    call("PUT", f"permissions/%2F/{name}", ALL_RIGHTS)


def run_rabbit_hole(excluded: list[str]) -> None:
    add_user("policymaker", "policymaker")
    call("PUT", "vhosts/rabbit%2Fhole", {})
    call("PUT", "permissions/rabbit%2Fhole/guest", ALL_RIGHTS)
    call("PUT", "cluster-name", {"name": "rabbitmq@localhost"})

    command = ["go", "test", "-vet=off", "-timeout=30m", ".", "-ginkgo.seed=1"]
    command += ["-ginkgo.no-color", f"-ginkgo.junit-report={REPORT}"]
    command += [f"-ginkgo.skip={re.escape(part)}" for part in excluded]
    subprocess.run(command, check=False)


def run_amqpstorm(excluded: list[str]) -> None:
    add_user("amqpstorm", "administrator")
    # A test expects this name. Nothing connects to it.
    call("PUT", "cluster-name", {"name": "rabbit@rmq.eandersson.net"})

    host = AMQP.rpartition(":")[0]
    environment = os.environ | {
        "AMQP_HOST": host,
        "AMQP_USERNAME": "amqpstorm",
        "AMQP_PASSWORD": "amqpstorm",
        "AMQP_URI": f"amqp://amqpstorm:amqpstorm@{AMQP}/%2F",
        "AMQP_HTTP_URL": f"http://{HTTP}",
        "no_proxy": host,
    }
    command = [sys.executable, "-m", "pytest", "amqpstorm/tests/functional", "-q"]
    command += ["--tb=short", "--timeout=180", f"--junit-xml={REPORT}"]
    command += ["-k", " and ".join(f"not {part}" for part in excluded)]
    subprocess.run(command, env=environment, check=False)


def outcome_of(case: ElementTree.Element) -> str:
    children = {child.tag for child in case}
    if children & {"failure", "error"}:
        return "failed"
    return "skipped" if "skipped" in children else "passed"


def check_report(failing: list[str]) -> bool:
    """Prints the counts. Returns whether exactly the expected tests have failed."""
    counts: Counter[str] = Counter()
    surprises = []
    for case in ElementTree.parse(REPORT).iter("testcase"):
        name = case.attrib["name"]
        outcome = outcome_of(case)
        if name == "[BeforeSuite]" and outcome == "passed":
            continue

        counts[outcome] += 1
        must_fail = any(part in name for part in failing)
        if must_fail != (outcome == "failed"):
            surprises.append(f"unexpectedly {outcome}: {name}")

    for surprise in surprises:
        print(surprise)
    print(
        f"{counts['passed']} passed, {counts['failed']} failed, "
        f"{counts['skipped']} skipped; {len(surprises)} unexpected"
    )
    return counts["passed"] > 0 and not surprises


def main(suite: str) -> None:
    exceptions = tomllib.loads(Path(__file__).with_name("exceptions.toml").read_text())
    tests: dict[str, list[str]] = {"excluded": [], "fails": []}
    for entry in exceptions[suite]:
        rule = Rule(**entry)
        tests[rule.outcome] += rule.tests

    add_user("guest", "administrator")
    is_packhorse = json.loads(call("GET", "overview"))["product_name"] == "Packhorse"

    run = {"rabbit-hole": run_rabbit_hole, "amqpstorm": run_amqpstorm}[suite]
    run(tests["excluded"])
    if not check_report(tests["fails"] if is_packhorse else []):
        sys.exit(1)


if __name__ == "__main__":
    main(sys.argv[1])
