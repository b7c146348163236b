"""Running finished jobs again: one from its page, and all that a search finds."""

from functools import partial

from browsing import Browsing
from nodes import Json
from playwright.sync_api import Route, expect
from shop import task

HOLD_MS = 600_000


class Reruns(Browsing):
    def ready(self, queue: str) -> int:
        return int(self.node("queue/show", queue=queue)["ready"])

    def delivery(self, queue: str) -> partial[Json]:
        return partial(self.node, queue=queue, receipt=self.node.take(queue, visibility_ms=HOLD_MS)["receipt"])

    def give_up(self, queue: str) -> int:
        """Makes a dead job whose caller has gone on without it."""
        callers = f"{queue}-callers"
        self.node("queue/send", queue=callers, **task("fulfil"))
        ask = self.delivery(callers)
        ask("queue/resume-steps")
        called = ask("queue/step", name="ship", call={"queue": queue, **task("ship")})
        ask("queue/snooze", delay_ms=called["left_ms"])
        self.delivery(queue)("queue/nack", reason="no carrier", reject=True)
        ask = self.delivery(callers)
        while not (step := ask("queue/handle-step", kind="call", name="ship"))["handled"]:
            ask("queue/snooze", delay_ms=step["left_ms"])
            ask = self.delivery(callers)
        ask("queue/ack")
        return int(called["job"]["id"])

    def test_a_finished_job_runs_again_and_links_to_the_new_one(self) -> None:
        job = self.finish("mail", "greet", tenant="ann")
        self.open(f"queues/mail/{job}")
        self.button("Run again").click()
        self.confirm(f"Run job {job} of mail again?", "Run again")
        expect(self.main).to_contain_text("It was sent again.")
        self.assert_sound()
        new = self.node.take("mail", visibility_ms=HOLD_MS)
        self.main.get_by_role("link", name=f"Job {new['id']} of mail").click()
        expect(self.main).to_contain_text("Tenantann")
        expect(self.page).to_have_title(f"Job {new['id']} · Trine")
        self.expect_absent("button:has-text('Run again')")

    def test_a_job_whose_unique_key_is_held_links_to_the_holder(self) -> None:
        job = self.finish("reports", "sum", unique={"key": "today"})
        holder = self.node("queue/send", queue="reports", unique={"key": "today"}, **task("sum"))["id"]
        self.open(f"queues/reports/{job}")
        self.button("Run again").click()
        self.confirm("again?", "Run again")
        expect(self.main).to_contain_text(f"It was not sent again. Job {holder} of reports holds its unique key.")

    def test_a_refusal_stays_in_the_question(self) -> None:
        self.node("job/set-retention", queue="patients", values=False)
        job = self.finish("patients", "admit")
        self.open(f"queues/patients/{job}")
        self.button("Run again").click()
        self.dialog.get_by_role("button", name="Run again").click()
        expect(self.dialog.get_by_role("alert")).to_contain_text("its queue has kept no arguments")
        self.open("jobs?queue=patients")
        self.button("Run all again").click()
        expect(self.dialog).to_contain_text("No job can run again")
        expect(self.dialog).to_contain_text(f"Left out: 1 job that cannot run again.Job {job} of 'patients' cannot run again")
        expect(self.dialog.get_by_role("button")).to_have_text(["Go back"])

    def test_a_job_that_was_given_up_runs_again_after_a_warning(self) -> None:
        self.open(f"queues/gifts/{self.give_up('gifts')}")
        self.button("Run again").click()
        self.confirm("Its caller has given this job up.", "Run again anyway")
        expect(self.main).to_contain_text("Its caller had gone on without it")
        self.assertEqual(self.ready("gifts"), 1)

    def test_a_search_runs_again_after_its_count_and_what_is_left_out(self) -> None:
        self.give_up("parcels")
        for name in ["ship", "ship", "weigh"]:
            self.finish("parcels", name)
        self.open("jobs?queue=parcels&by=task&find=ship")
        self.button("Run all again").click()
        expect(self.dialog).to_contain_text("Left out: 1 job that a caller has given up.")
        self.assert_sound()
        self.assertEqual(self.ready("parcels"), 0)
        self.confirm("Run 2 jobs again?", "Run 2 jobs again")
        expect(self.page.get_by_text("Sent 2 jobs again.")).to_be_visible()
        self.assertEqual(self.ready("parcels"), 2)

    def test_nothing_is_sent_if_the_count_has_changed(self) -> None:
        self.finish("bills", "bill")
        self.open("jobs?queue=bills")
        self.button("Run all again").click()
        expect(self.dialog).to_contain_text("Run 1 job again?")
        self.finish("bills", "bill")
        self.dialog.get_by_role("button", name="Run 1 job again").click()
        expect(self.dialog.get_by_role("alert")).to_contain_text("2 jobs can run again, and not 1: nothing was sent.")
        self.assertEqual(self.ready("bills"), 0)

    def test_a_second_click_after_a_lost_answer_sends_nothing(self) -> None:
        def lose_answer(route: Route) -> None:
            route.fetch()
            route.abort()

        self.finish("rents", "collect")
        self.open("jobs?queue=rents")
        self.button("Run all again").click()
        expect(self.dialog).to_contain_text("Run 1 job again?")
        self.page.route("**/v1/job/rerun-all", lose_answer)
        for _ in range(2):
            self.dialog.get_by_role("button", name="Run 1 job again").click()
            expect(self.dialog.get_by_role("alert")).to_contain_text("Some of the jobs may have been sent.")
        self.assertEqual(self.ready("rents"), 1)
