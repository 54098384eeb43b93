"""The seeds reach everything that they can draw."""

import unittest
from pathlib import Path

from .application import contract_of
from .clients import BALANCER, CLIENTS, FRAMEWORKS
from .deployments import DEPLOYMENTS, Pair
from .plan import REDEPLOY, SAMPLE_SEEDS, draw_plan

GUIDE = Path(__file__).parents[3] / "docs/guides/clients.md"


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
            expected = {*client.modes, *client.urls, *DEPLOYMENTS}
            self.assertEqual(drawn[client.name], expected, client.name)

    def test_no_producer_of_a_mover_resends(self) -> None:
        for plan in map(draw_plan, range(1, 301)):
            for habits in plan.applications:
                contract = contract_of(habits, has_one_store=False)
                self.assertFalse(contract.moves and contract.resends, habits)

    def test_the_manual_gives_the_urls_that_are_drawn(self) -> None:
        guide = GUIDE.read_text()
        for client in CLIENTS:
            for kind in set(client.urls) - {BALANCER}:
                url = client.format_url(kind, ["a:5672", "b:5672"])
                self.assertTrue(f"`{url}`" in guide, f"{GUIDE} lacks {url}")
