"""The checker reports each violation, and excuses only what the contract allows."""

import unittest

from .checker import Contract, Ledger

PLAIN = Contract()
MOVER = Contract(moves=True)
RESENDING = Contract(resends=True)
AT_MOST_ONCE = Contract(at_most_once=True)
GROUPED = Contract(groups=2)

SENT = ["sending 1", "confirmed 1"]
FIRST = ["delivered 1", "processed 1"]
AGAIN = ["redelivered 1", "processed 1"]
FAULT = ["fault cut", "recovered"]
INTERRUPTED = ["sending 1", *FAULT, "confirmed 1"]
ERROR = "error consumer1: connection lost"

# With two groups, message 3 follows message 1, and message 2 is in the other group.
BOTH_SENT = [*SENT, "sending 3", "confirmed 3"]
LATER = ["delivered 3", "processed 3"]


class CheckerTest(unittest.TestCase):
    def expect(self, contract: Contract, lines: list[str], *violations: str) -> None:
        ledger = Ledger(contract)
        for line in lines:
            ledger.add(line)
        self.assertEqual(ledger.violations(), {what: {1} for what in violations})

    def test_a_confirmed_message_must_be_processed(self) -> None:
        self.expect(PLAIN, SENT + FIRST)
        self.expect(PLAIN, SENT + FAULT, "confirmed but not processed")

    def test_an_unconfirmed_message_may_arrive_or_not(self) -> None:
        self.expect(PLAIN, ["sending 1"])
        self.expect(PLAIN, ["sending 1", *FIRST])

    def test_a_listener_that_threw_has_not_processed(self) -> None:
        lines = [*SENT, "delivered 1", "threw 1"]
        self.expect(PLAIN, lines, "confirmed but not processed")
        self.expect(PLAIN, lines + AGAIN)

    def test_a_rollback_undoes_the_processing(self) -> None:
        lines = [*SENT, *FIRST, "rolled-back 1"]
        self.expect(PLAIN, lines, "confirmed but not processed")
        self.expect(PLAIN, lines + AGAIN)

    def test_a_dead_letter_is_reported_even_if_it_was_processed(self) -> None:
        for lines in [SENT, SENT + FIRST]:
            self.expect(
                PLAIN, [*lines, "dead-letter 1"], "dead-lettered although healthy"
            )

    def test_a_repeat_must_be_flagged(self) -> None:
        self.expect(PLAIN, SENT + FIRST + AGAIN)
        self.expect(PLAIN, SENT + FIRST + FIRST, "repeated without the flag")

    def test_only_a_released_failure_may_return_unflagged(self) -> None:
        releasing = Contract(releases_failures=True)
        lines = [*SENT, "delivered 1", "threw 1", *FIRST]
        self.expect(releasing, lines)
        self.expect(releasing, lines + FIRST, "repeated without the flag")
        self.expect(PLAIN, lines, "repeated without the flag")

    def test_the_flagged_copy_may_overtake_a_prefetched_one(self) -> None:
        self.expect(PLAIN, SENT + AGAIN + FIRST)

    def test_each_fault_during_a_send_excuses_one_resend(self) -> None:
        self.expect(RESENDING, INTERRUPTED + FIRST * 2)
        self.expect(RESENDING, ["fault cut", *SENT, "recovered"] + FIRST * 2)
        self.expect(RESENDING, INTERRUPTED + FIRST * 3, "repeated without the flag")

    def test_nothing_else_excuses_a_resend(self) -> None:
        self.expect(PLAIN, INTERRUPTED + FIRST * 2, "repeated without the flag")
        self.expect(RESENDING, SENT + FAULT + FIRST * 2, "repeated without the flag")
        self.expect(RESENDING, FAULT + SENT + FIRST * 2, "repeated without the flag")

    def test_a_message_is_committed_once(self) -> None:
        self.expect(PLAIN, [*SENT, *FIRST, "error in commit", *AGAIN, "committed 1"])
        lines = [*SENT, *FIRST, "committed 1", *AGAIN, "committed 1"]
        self.expect(PLAIN, lines, "committed twice")

    def test_a_mover_has_one_output_even_after_a_commit_in_doubt(self) -> None:
        lines = [*SENT, *FIRST, "error in commit"]
        self.expect(MOVER, lines, "processed but not moved")
        self.expect(MOVER, [*lines, "output 1"])
        self.expect(MOVER, [*lines, *AGAIN, "output 1", "output 1"], "moved twice")

    def test_the_commit_of_an_unconfirmed_message_must_have_an_output(self) -> None:
        self.expect(
            MOVER, ["sending 1", *FIRST, "committed 1"], "processed but not moved"
        )

    def test_at_most_once_loses_nothing_after_the_events(self) -> None:
        self.expect(AT_MOST_ONCE, [*SENT, *FAULT, "calm"])
        self.expect(AT_MOST_ONCE, ["calm", *SENT], "confirmed but not processed")

    def test_a_resend_excuses_no_double_move(self) -> None:
        lines = [*INTERRUPTED, *FIRST, *AGAIN, "output 1", "output 1"]
        self.expect(Contract(moves=True, resends=True), lines, "moved twice")

    def test_some_send_after_the_events_must_be_confirmed(self) -> None:
        self.expect(PLAIN, ["calm", "sending 1"], "unconfirmed after the last event")
        self.expect(PLAIN, ["calm", "sending 0", *SENT, *FIRST])

    def test_an_invented_message_is_reported(self) -> None:
        self.expect(PLAIN, FIRST, "never sent")
        self.expect(MOVER, ["output 1"], "never sent")

    def test_a_changed_body_is_reported(self) -> None:
        self.expect(PLAIN, [*SENT, *FIRST, "damaged 1"], "damaged")

    def test_an_overtaking_in_a_group_is_reported(self) -> None:
        self.expect(GROUPED, BOTH_SENT + FIRST + LATER)
        for late in [FIRST, AGAIN]:
            lines = BOTH_SENT + FAULT + LATER + late
            self.expect(GROUPED, lines, "overtaken in their group")

    def test_only_a_flagged_message_may_reach_a_single_consumer_late(self) -> None:
        ordered = Contract(ordered_queues=2)
        self.expect(ordered, BOTH_SENT + FIRST + LATER)
        self.expect(ordered, BOTH_SENT + LATER + FIRST, "overtaken in their queue")
        self.expect(ordered, BOTH_SENT + FAULT + LATER + AGAIN)
        self.expect(ordered, [*SENT, "sending 2", "delivered 2", *FIRST])

    def test_other_contracts_have_no_order(self) -> None:
        self.expect(PLAIN, BOTH_SENT + LATER + FIRST)
        self.expect(GROUPED, [*SENT, "sending 2", "delivered 2", *FIRST])

    def test_an_unconfirmed_message_may_be_late_but_not_early(self) -> None:
        self.expect(GROUPED, ["sending 1", "sending 3", "confirmed 3", *LATER, *FIRST])
        lines = [*SENT, "sending 3", *LATER, *FIRST]
        self.expect(GROUPED, lines, "overtaken in their group")

    def test_a_repeat_may_follow_later_messages_of_its_group(self) -> None:
        self.expect(GROUPED, [*BOTH_SENT, "delivered 1", "threw 1", *LATER, *AGAIN])
        lines = [*INTERRUPTED, "sending 3", *FIRST, *LATER, *FIRST]
        self.expect(Contract(groups=2, resends=True), lines)

    def test_a_mover_keeps_the_order_of_a_group_even_after_a_rollback(self) -> None:
        mover = Contract(groups=2, moves=True)
        lines = [*BOTH_SENT, *FIRST, "rolled-back 1"]
        self.expect(mover, [*lines, *AGAIN, *LATER, "output 1", "output 3"])
        lines += [*LATER, *AGAIN, "output 3", "output 1"]
        self.expect(mover, lines, "moved out of their group's order")

    def expect_unprovoked(self, lines: list[str], *errors: str) -> None:
        ledger = Ledger(PLAIN)
        for line in lines:
            ledger.add(line)
        self.assertEqual(ledger.unprovoked_errors, list(errors))

    def test_a_fault_excuses_the_errors_of_the_instances_that_it_meets(self) -> None:
        self.expect_unprovoked(["starting consumer1", *FAULT, ERROR])
        self.expect_unprovoked(["fault cut", "starting consumer1", "recovered", ERROR])

    def test_nothing_else_excuses_an_error(self) -> None:
        self.expect_unprovoked(["starting consumer1", ERROR, *FAULT], ERROR)
        self.expect_unprovoked(["starting consumer1", "note a pause", ERROR], ERROR)
        lines = ["starting consumer0", *FAULT, "starting consumer1", ERROR]
        self.expect_unprovoked(lines, ERROR)

    def test_an_unknown_line_is_an_error(self) -> None:
        with self.assertRaises(ValueError):
            Ledger(PLAIN).add("confirm 1")
