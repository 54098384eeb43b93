"""Runs real applications through seeded faults, and checks their ledgers."""

import argparse
import os
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

from processes import INTERRUPTED, Failure

from .application import Application
from .deployments import (
    DEPLOYMENTS,
    REPLICAS,
    Deployment,
    RollingRestart,
    Setup,
    ThreeNodes,
)
from .habits import Habits
from .launcher import Launcher
from .plan import (
    LONG_WORK_SEEDS,
    LOST_MEMBER_SEEDS,
    ROLLING_SEEDS,
    SAMPLE_SEEDS,
    SLOW_SEEDS,
    UPGRADE_SEEDS,
    Plan,
    draw_plan,
    draw_sample,
)
from .postgres import Postgres
from .run import Run

ROOT = Path(__file__).parents[3]
RUST_PACKAGE = "packhorse-ledger-app"
REFUSALS_SHOWN = 4


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="run-ledger", description=__doc__)
    add = parser.add_argument
    add("broker", type=Path, help="the packhorse binary")
    add("--seeds", type=int, default=30, metavar="N", help="run N seeds (30)")
    add("--first", type=int, metavar="SEED", help="begin with this seed")
    add("--seed", type=int, nargs="+", help="replay these seeds, and keep their files")
    add("--sample", action="store_true", help="run the fixed seeds of CI")
    kind = parser.add_mutually_exclusive_group().add_argument
    kind("--slow", action="store_true", help="seeds with slow links, disks and pauses")
    kind("--long-work", action="store_true", help="seeds with long work and groups")
    kind(
        "--lost-member", action="store_true", help="seeds in which a member stays dead"
    )
    kind("--rolling", action="store_true", help="seeds that restart a set's members")
    add("--old-binary", type=Path, metavar="PATH", help="upgrade from this binary")
    add("--deployment", choices=DEPLOYMENTS, help="use this one instead of the seed's")
    add("--only", default="", metavar="WORDS", help="applications with all these words")
    add("--list", action="store_true", help="print the plans instead of running them")
    add("--jobs", type=int, default=12, metavar="N", help="runs at once (12)")
    add(
        "--stall",
        type=int,
        default=90,
        metavar="SECONDS",
        help="limit without progress (90)",
    )
    add("--java-log", default="error", metavar="LEVEL", help="such as warn or debug")
    add("--rust-application", type=Path, metavar="PATH", help="instead of building it")
    return parser.parse_args()


def select_seeds(arguments: argparse.Namespace) -> list[int]:
    if arguments.sample:
        return SAMPLE_SEEDS

    kind = None
    if arguments.slow:
        kind = SLOW_SEEDS
    elif arguments.long_work:
        kind = LONG_WORK_SEEDS
    elif arguments.lost_member:
        kind = LOST_MEMBER_SEEDS
    elif arguments.rolling:
        kind = ROLLING_SEEDS
    elif arguments.old_binary:
        kind = UPGRADE_SEEDS

    first = arguments.first
    if first is None:
        first = kind.start if kind else 1
    seeds: list[int] = arguments.seed or list(range(first, first + arguments.seeds))

    for seed in seeds:
        if kind and seed not in kind:
            sys.exit(f"seeds of this kind must be {kind[0]} to {kind[-1]}, got {seed}")
        if seed in UPGRADE_SEEDS and not arguments.old_binary:
            sys.exit(f"seed {seed} is an upgrade, and needs --old-binary")
        if (
            arguments.old_binary
            and seed not in UPGRADE_SEEDS
            and seed not in ROLLING_SEEDS
        ):
            sys.exit(f"seed {seed} is no upgrade, so it cannot use --old-binary")
        is_on_set = seed in LOST_MEMBER_SEEDS or seed in ROLLING_SEEDS
        if is_on_set and arguments.deployment not in (None, REPLICAS):
            sys.exit(f"seed {seed} needs a replica set, got {arguments.deployment}")

    if arguments.old_binary and arguments.deployment:
        if not issubclass(DEPLOYMENTS[arguments.deployment], ThreeNodes):
            sys.exit(f"an upgrade needs three nodes, got {arguments.deployment}")
    return seeds


def select_plans(arguments: argparse.Namespace) -> list[Plan]:
    if arguments.sample and arguments.deployment is None:
        plans = draw_sample()
    else:
        seeds = dict.fromkeys(select_seeds(arguments))
        plans = [draw_plan(seed, arguments.deployment) for seed in seeds]

    words = set(arguments.only.split())
    for plan in plans:
        plan.applications = [
            habits for habits in plan.applications if words <= set(str(habits).split())
        ]
    return [plan for plan in plans if plan.applications]


def build_rust_application() -> Path:
    subprocess.run(["cargo", "build", "--package", RUST_PACKAGE], cwd=ROOT, check=True)
    return ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug" / RUST_PACKAGE


def describe_refusals(refusals: list[str]) -> list[str]:
    lines = [f"refused or closed: {text}" for text in refusals[:REFUSALS_SHOWN]]
    if len(refusals) > REFUSALS_SHOWN:
        lines.append(f"refused or closed {len(refusals)} times in all")
    return lines


def describe_violations(app: Application, plan: Plan) -> list[str]:
    lines = [app.stall] if app.stall else []
    if plan.forbids_refusals:
        lines += describe_refusals(app.ledger.unprovoked_errors)
    for what, numbers in app.ledger.violations().items():
        share = f"{len(numbers)} of {len(app.ledger.confirmed)}"
        lines.append(f"{share} {what}, such as {sorted(numbers)[:6]}")

    if not lines:
        return []
    return [f"{app.name}: {app.habits}", *(f"  {line}" for line in lines)]


@dataclass(frozen=True)
class RestartCost:
    """What a rolling restart has cost the clients."""

    order: str
    leader_changes: int
    # For each application's client and URL, the mean of its connections.
    disconnects: dict[str, float]

    def __str__(self) -> str:
        counts = [f"{name} {count:.2g}" for name, count in self.disconnects.items()]
        return (
            f"leader changes: {self.leader_changes}; disconnects: {', '.join(counts)}"
        )


def measure_restart(
    order: str, restart: RollingRestart, applications: list[Application]
) -> RestartCost:
    disconnects = {}
    for app in applications:
        count = restart.disconnects(app.destinations[0])
        if count is not None:
            disconnects[f"{app.habits.client.name} {app.habits.url_kind}"] = count
    return RestartCost(order, restart.leader_changes, disconnects)


def summarize_restarts(costs: list[RestartCost]) -> Iterator[str]:
    for order in sorted({cost.order for cost in costs}):
        own = [cost for cost in costs if cost.order == order]
        changes = [cost.leader_changes for cost in own]
        disconnects = [count for cost in own for count in cost.disconnects.values()]
        yield (
            f"{order}: {min(changes)} to {max(changes)} leader changes in {len(own)} runs;"
            f" {sum(count > 2 for count in disconnects)} of {len(disconnects)} applications"
            f" were disconnected more than twice, at most {max(disconnects, default=0):.2g} times"
        )


class Campaign:
    def __init__(self, arguments: argparse.Namespace, directory: Path) -> None:
        self.arguments = arguments
        self.directory = directory
        rust = arguments.rust_application or build_rust_application()
        self.launcher = Launcher(
            directory, rust.resolve(strict=True), arguments.java_log
        )
        self.postgres = Postgres()
        # These keep their ports, because a client that did not close may still dial them.
        self.deployments: list[Deployment] = []
        # The applications with message groups, of the runs that reached their checks.
        self.grouped: list[Habits] = []
        self.restart_costs: dict[int, RestartCost] = {}

    def run_all(self, plans: list[Plan]) -> int:
        """Returns the number of runs that passed."""
        pool = ThreadPoolExecutor(self.arguments.jobs)
        try:
            runs = [pool.submit(self.run_and_report, plan) for plan in plans]
            return sum(run.result() for run in as_completed(runs))
        finally:
            INTERRUPTED.set()
            pool.shutdown(cancel_futures=True)

    def run_and_report(self, plan: Plan) -> bool:
        began = time.monotonic()
        directory = self.directory / f"seed{plan.seed}"
        directory.mkdir()
        try:
            failures = self.run(plan, directory)
        except Failure as error:
            failures = [str(error)]

        result = "FAILED" if failures else "ok"
        heading = f"{result} {plan} ({time.monotonic() - began:.0f} s)"
        lines = [heading, *failures]
        if cost := self.restart_costs.get(plan.seed):
            lines.append(str(cost))
        print("\n  ".join(lines) + "\n", end="", flush=True)
        if not failures and not self.arguments.seed:
            shutil.rmtree(directory, ignore_errors=True)
        return not failures

    def run(self, plan: Plan, directory: Path) -> list[str]:
        binary = self.arguments.broker.resolve()
        first_binary = (self.arguments.old_binary or binary).resolve()
        setup = Setup(
            directory,
            binary,
            first_binary,
            self.postgres,
            plan.conditions,
            plan.set_options,
        )
        deployment = DEPLOYMENTS[plan.deployment](setup)
        self.deployments.append(deployment)

        with closing(deployment), ExitStack() as stack:
            applications = []
            for index, habits in enumerate(plan.applications):
                app = Application(index, habits, deployment, self.launcher)
                applications.append(stack.enter_context(closing(app)))
            Run(deployment, applications, self.arguments.stall).execute(plan.events)

        operator = plan.set_options.operator
        if operator and (restart := deployment.rolling_restart):
            cost = measure_restart(operator.order, restart, applications)
            self.restart_costs[plan.seed] = cost

        failures = (
            describe_refusals(deployment.refusals) if plan.forbids_refusals else []
        )
        for app in applications:
            failures += describe_violations(app, plan)
            if app.habits.groups > 0:
                self.grouped.append(app.habits)
        return failures

    def close(self) -> None:
        self.launcher.close()
        self.postgres.close()


def main() -> int:
    arguments = parse_arguments()
    plans = select_plans(arguments)
    if not plans:
        sys.exit("no application of these seeds matches; see --list")
    if arguments.list:
        for plan in plans:
            print(plan, *plan.applications, sep="\n  ")
        return 0

    for binary in (arguments.broker, arguments.old_binary):
        if binary and not binary.is_file():
            sys.exit(f"the broker's binary {binary} does not exist")

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))

    directory = Path(tempfile.mkdtemp(prefix="packhorse-ledger-"))
    print(f"logs and ledgers are in {directory}, and stay after a failure", flush=True)
    with closing(Campaign(arguments, directory)) as campaign:
        passed = campaign.run_all(plans)

    failed = len(plans) - passed
    if failed == 0 and not arguments.seed:
        shutil.rmtree(directory)
    if campaign.grouped:
        movers = sum(habits.moves for habits in campaign.grouped)
        print(
            f"{len(campaign.grouped)} applications had their groups checked,"
            f" {movers} of them also in their output"
        )
    for line in summarize_restarts(list(campaign.restart_costs.values())):
        print(line)
    print(f"{passed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
