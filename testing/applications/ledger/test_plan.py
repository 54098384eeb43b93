"""The seeds reach everything that they can draw."""

import unittest
from collections import Counter
from pathlib import Path

from .application import contract_of
from .clients import (
    BALANCER,
    CLIENTS,
    DEFAULT_FAILOVER,
    FRAMEWORKS,
    JMS_FRAMEWORKS,
    RECONNECTING_URLS,
)
from .conditions import Conditions
from .deployments import (
    DEPLOYMENTS,
    LOSSES,
    PAUSE,
    REPLICAS,
    ROLL,
    TAKE_OVERS,
    UPGRADE,
    Pair,
    ReplicaSet,
)
from .link import Link
from .plan import (
    CLIENT_URLS,
    LONG_WORK_SEEDS,
    LOSS_CASES,
    LOST_MEMBER_SEEDS,
    OPERATORS,
    REDEPLOY,
    ROLLING_SEEDS,
    SAMPLE_SEEDS,
    SERIES_LENGTH,
    SLOW_SEEDS,
    UPGRADE_SEEDS,
    draw_plan,
    draw_sample,
)

GUIDE = Path(__file__).parents[3] / "docs/guides/clients.md"
DRAWN_DEPLOYMENTS = set(DEPLOYMENTS) - {REPLICAS}


class PlanTest(unittest.TestCase):
    def test_a_seed_always_gives_the_same_plan(self) -> None:
        self.assertEqual(draw_plan(7), draw_plan(7))

    def test_the_sample_has_every_client_framework_and_event(self) -> None:
        plans = [draw_plan(seed) for seed in SAMPLE_SEEDS]
        applications = [habits for plan in plans for habits in plan.applications]

        clients = {habits.client.name for habits in applications}
        self.assertEqual(clients, {client.name for client in CLIENTS})

        frameworks = {habits.framework for habits in applications}
        self.assertEqual(frameworks, set(FRAMEWORKS))

        events = {event.kind for plan in plans for event in plan.events}
        self.assertEqual(events, {*Pair.events, REDEPLOY})

    def test_a_campaign_has_every_mode_url_and_deployment_of_each_client(self) -> None:
        drawn: dict[str, set[str]] = {client.name: set() for client in CLIENTS}
        for plan in map(draw_plan, range(1, 301)):
            for habits in plan.applications:
                drawn[habits.client.name] |= {
                    habits.mode,
                    habits.url_kind,
                    plan.deployment,
                }

        for client in CLIENTS:
            expected = {*client.modes, *client.urls, *DRAWN_DEPLOYMENTS}
            expected.discard(DEFAULT_FAILOVER)
            self.assertEqual(drawn[client.name], expected, client.name)

    def test_the_sample_has_every_take_over_and_no_seed_twice(self) -> None:
        plans = draw_sample()
        events = {event.kind for plan in plans for event in plan.events}
        self.assertLessEqual(set(TAKE_OVERS), events)
        self.assertEqual(len({plan.seed for plan in plans}), len(plans))

    def test_every_run_of_a_replica_set_has_a_take_over(self) -> None:
        drawn: set[str] = set()
        for seed in [*range(1, 201), *SLOW_SEEDS[:100]]:
            plan = draw_plan(seed, REPLICAS)
            kinds = {event.kind for event in plan.events}
            self.assertFalse(kinds.isdisjoint(TAKE_OVERS), plan)
            drawn |= kinds

        self.assertEqual(drawn, {*ReplicaSet.events, PAUSE, REDEPLOY})

    def test_a_replica_set_has_the_contract_of_a_single_broker(self) -> None:
        self.assertTrue(ReplicaSet.has_one_store)

    def test_no_producer_of_a_mover_resends(self) -> None:
        for plan in map(draw_plan, range(1, 301)):
            for habits in plan.applications:
                contract = contract_of(habits, has_one_store=False)
                self.assertFalse(contract.moves and contract.resends, habits)

    def test_only_slow_seeds_have_conditions(self) -> None:
        for plan in map(draw_plan, [*range(1, 101), *SLOW_SEEDS[:100]]):
            is_slow = plan.conditions != Conditions()
            self.assertEqual(is_slow, plan.seed in SLOW_SEEDS, plan)

    def test_a_slow_campaign_has_each_condition_without_a_fault(self) -> None:
        plans = [draw_plan(seed) for seed in SLOW_SEEDS[:100]]
        drawn = [
            plan.conditions
            for plan in plans
            if plan.forbids_refusals and plan.deployment == "cluster"
        ]
        self.assertEqual({one.link_mbit for one in drawn}, {0, 20, 100})
        self.assertEqual({one.delay_ms for one in drawn}, {0, 30})
        self.assertEqual({one.flush_ms for one in drawn}, {0, 5, 20, 100, 400, 1000})

        paused = {plan.deployment for plan in plans if plan.conditions.has_pauses}
        self.assertEqual(paused, DRAWN_DEPLOYMENTS)

    def test_only_slowness_forbids_refusals_and_no_url_hides_them(self) -> None:
        for plan in map(draw_plan, SLOW_SEEDS[:100]):
            kinds = {event.kind for event in plan.events}
            self.assertEqual(plan.forbids_refusals, kinds <= {PAUSE, REDEPLOY}, plan)
            if plan.forbids_refusals:
                urls = {habits.url_kind for habits in plan.applications}
                self.assertEqual(urls, {BALANCER}, plan)

    def test_a_link_carries_one_chunk_after_another(self) -> None:
        link = Link(mbit=20, delay_ms=30)
        self.assertAlmostEqual(link.take(2_500_000, now=10), 11.03)
        self.assertAlmostEqual(link.take(0, now=10.5), 11.03)
        self.assertAlmostEqual(link.take(0, now=20), 20.03)

    def test_an_upgrade_meets_celery_and_spring(self) -> None:
        for plan in map(draw_plan, UPGRADE_SEEDS[:20]):
            kinds = [event.kind for event in plan.events]
            self.assertEqual(kinds, [UPGRADE, REDEPLOY])
            frameworks = [habits.framework for habits in plan.applications]
            self.assertEqual(frameworks, ["celery", "spring-amqp", "spring"])

    def test_the_upgrade_of_a_set_rolls_without_refusals(self) -> None:
        for seed in UPGRADE_SEEDS[:20]:
            plan = draw_plan(seed, REPLICAS)
            kinds = [event.kind for event in plan.events]
            self.assertEqual(kinds, [UPGRADE, REDEPLOY] * 3)
            self.assertTrue(plan.forbids_refusals)

    def test_long_work_has_even_deployments_with_both_series(self) -> None:
        plans = [draw_plan(seed) for seed in LONG_WORK_SEEDS[:201]]
        deployments = Counter(plan.deployment for plan in plans)
        self.assertEqual(deployments, {"single": 67, "pair": 67, REPLICAS: 67})

        for deployment in deployments:
            own = [plan for plan in plans if plan.deployment == deployment]
            series = {p.events[0].kind for p in own if len(p.events) == SERIES_LENGTH}
            self.assertEqual(series, {"cut", REDEPLOY}, deployment)

            kinds = {event.kind for plan in own for event in plan.events}
            self.assertEqual(kinds, {*DEPLOYMENTS[deployment].events, REDEPLOY})

            times = {habits.slow_ms for plan in own for habits in plan.applications}
            self.assertEqual((min(times), max(times)), (500, 5000), deployment)

    def test_each_jms_framework_has_groups_that_stay_in_one_queue(self) -> None:
        plans = [draw_plan(seed) for seed in LONG_WORK_SEEDS[:200]]
        grouped = [one for plan in plans for one in plan.applications if one.groups]
        self.assertEqual({one.framework for one in grouped}, set(JMS_FRAMEWORKS))

        for habits in grouped:
            self.assertFalse(habits.topic, habits)
            self.assertEqual(habits.groups % habits.destinations, 0, habits)
            contract = contract_of(habits, has_one_store=True)
            self.assertEqual(contract.groups, habits.groups, habits)

    def test_a_cluster_checks_order_and_duplicate_ids_unless_a_queue_is_spread(
        self,
    ) -> None:
        plans = [draw_plan(seed, "cluster") for seed in range(1, 101)]
        applications = [habits for plan in plans for habits in plan.applications]
        for name in ["spread", "ordered", "groups", "identified"]:
            self.assertTrue(any(getattr(one, name) for one in applications), name)

        for habits in applications:
            contract = contract_of(habits, has_one_store=False)
            is_checked = contract.groups or contract.ordered_queues or habits.identified
            self.assertFalse(habits.spread and is_checked, habits)
            self.assertFalse(habits.identified and contract.resends, habits)

    def test_each_client_and_url_meets_each_loss(self) -> None:
        drawn = set()
        for plan in map(draw_plan, LOST_MEMBER_SEEDS[:18]):
            [loss] = [event.kind for event in plan.events if event.kind in LOSSES]
            for habits in plan.applications:
                case = (plan.set_options.entry, loss)
                drawn.add((habits.client.name, habits.url_kind, case))

        self.assertEqual({name for name, _, _ in drawn}, {one.name for one in CLIENTS})
        self.assertEqual(len(drawn), len(CLIENT_URLS) * len(LOSS_CASES))

    def test_each_client_and_url_meets_each_operator(self) -> None:
        drawn = set()
        for plan in map(draw_plan, ROLLING_SEEDS[:24]):
            rolls = [event for event in plan.events if event.kind == ROLL]
            self.assertEqual([one.after_messages for one in rolls[1:]], [0, 0], plan)
            for habits in plan.applications:
                drawn.add(
                    (habits.client.name, habits.url_kind, plan.set_options.operator)
                )

        self.assertEqual(len(drawn), len(CLIENT_URLS) * len(OPERATORS))

    def test_the_sample_takes_the_member_of_each_reconnecting_core_url(self) -> None:
        plans = draw_sample()
        urls = {
            habits.url_kind
            for plan in plans
            for habits in plan.applications
            if plan.set_options.entry and habits.client.name == "core"
        }
        self.assertEqual(urls, set(RECONNECTING_URLS))

        events = {event.kind for plan in plans for event in plan.events}
        self.assertLessEqual({*LOSSES, ROLL}, events)

    def test_the_manual_gives_the_urls_that_are_drawn(self) -> None:
        guide = GUIDE.read_text()
        for client in CLIENTS:
            for kind in set(client.urls) - {BALANCER, DEFAULT_FAILOVER}:
                url = client.format_url(kind, ["a:5672", "b:5672"])
                self.assertTrue(f"`{url}`" in guide, f"{GUIDE} lacks {url}")
