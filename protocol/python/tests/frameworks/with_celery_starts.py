"""The quick selection from `celery_pools`."""

from __future__ import annotations

from tests.frameworks.celery_pools import WithBusyWorker


class Starts(WithBusyWorker):
    def test_a_task_waits_for_the_answer_to_its_acknowledgement(self) -> None:
        self.start()
        self.hold_answer_to_ack()
        self.network.refuse()
        self.network.heal()
        self.project.await_run("c")
        self.assertEqual(self.starts(), ["a", "b", "c"])

    def test_a_warm_shutdown_returns_prefetched_tasks_at_once(self) -> None:
        self.check_warm_shutdown()

    def test_a_task_is_cancelled_when_its_lease_ends(self) -> None:
        self.check_end_of_lease(cancels=True)
