"""The history of jobs: the search in all queues, a job's timeline, tasks, runs of schedules, and workers."""

import re
from functools import partial

from browsing import MARKUP, Browsing
from nodes import Json
from playwright.sync_api import Route, expect
from shop import task

HOLD_MS = 600_000


class Jobs(Browsing):
    def search(self, text: str) -> None:
        self.main.get_by_role("searchbox").fill(text)
        self.page.keyboard.press("Enter")

    def refund(self, queue: str, order: str) -> tuple[int, int]:
        """Runs an order that fails once, and is refunded because its shipment dies. Returns the order's job and the shipment's."""
        shipping = f"{queue}-shipping"

        def deliver(name: str) -> partial[Json]:
            return partial(self.node, queue=name, receipt=self.node.take(name, consumer="<b>web1", visibility_ms=HOLD_MS)["receipt"])

        job = self.node("queue/send", queue=queue, **task("fulfil", order=order, note=MARKUP))["id"]
        deliver(queue)("queue/nack", reason=f"Declined: {MARKUP}", traceback=f"line 7 of {MARKUP}", delay_ms=0)
        ask = deliver(queue)
        ask("queue/resume-steps")
        called = ask("queue/step", name="ship", call={"queue": shipping, **task("ship", order=order)})
        ask("queue/snooze", delay_ms=called["left_ms"])
        deliver(shipping)("queue/nack", reason="no carrier", reject=True)
        ask = deliver(queue)
        while not (step := ask("queue/handle-step", kind="call", name="ship"))["handled"]:
            ask("queue/snooze", delay_ms=step["left_ms"])
            ask = deliver(queue)
        ask("queue/step", name="refund", result={"json": "<b>19.90"})
        ask("queue/ack")
        return job, called["job"]["id"]

    def test_an_order_number_leads_to_the_failed_attempt_and_the_refund(self) -> None:
        job, shipment = self.refund("orders", "A-4711")
        self.open("jobs")
        self.search("a-4711")
        expect(self.rows("Found jobs")).to_have_count(2)
        expect(self.main).to_contain_text("The history is complete")
        self.assert_sound()
        self.rows("Found jobs").filter(has_text="fulfil").get_by_role("link").click()
        expect(self.page).to_have_title(f"Job {job} · Trine")
        expect(self.main).to_contain_text("It went on after its step 'ship' had failed.")
        entries = self.main.get_by_role("list", name="Timeline").get_by_role("listitem")
        expect(entries).to_contain_text(["Attempt 1failed<b>web1", "Attempt 2waited", "shipfailed", re.compile("refunddone.*<b>19.90")])
        entries.get_by_text("Traceback").click()
        expect(entries.first.locator("code, pre")).to_have_text([f"Declined: {MARKUP}", f"line 7 of {MARKUP}"])
        expect(self.main.locator("pre", has_text="A-4711")).to_contain_text("<img src=x")
        self.assert_sound()
        entries.get_by_role("link", name=f"Job {shipment} of orders-shipping").click()
        expect(self.main).to_contain_text("Its caller has given this job up.")
        expect(self.main.get_by_role("link", name=f"Job {job} of orders", exact=True)).to_be_visible()

    def delivery(self, queue: str) -> partial[Json]:
        return partial(self.node, queue=queue, receipt=self.node.take(queue, visibility_ms=HOLD_MS)["receipt"])

    def test_a_tree_shows_what_holds_it_up_and_what_a_cancel_stops(self) -> None:
        root = self.node("queue/send", queue="books", **task("publish"))["id"]
        ask = self.delivery("books")
        ask("queue/resume-steps")
        mapped = ask("queue/map", name="pages", to="pages", items=12, messages=[task("render", page=page) for page in range(12)])["step"]
        ask("queue/snooze", delay_ms=mapped["left_ms"])
        self.delivery("pages")("queue/ack")
        ask = self.delivery("pages")
        ask("queue/resume-steps")
        called = ask("queue/step", name=MARKUP, call={"queue": "scans", **task("scan")})
        ask("queue/snooze", delay_ms=called["left_ms"])
        self.delivery("scans")
        for _ in range(9):
            self.delivery("pages")("queue/ack")
        self.delivery("pages")("queue/nack", reason=MARKUP, reject=True)

        self.open(f"queues/books/{root}")
        expect(self.main).to_contain_text(f"It is held up by Job {called['job']['id']} of scans (scan), which is running.")
        self.expect_absent(f"a[href='#/queues/pages/{mapped['job']['id']}']")
        branches = self.main.locator(".branch")
        expect(branches).to_contain_text(["12 in all: 1 dead, 1 unfinished, 10 done"])
        self.button("Children of Map 'pages'").click()
        self.button("Show 2 more").click()
        branches.nth(2).get_by_role("button").click()
        done = [re.compile(r"^render.*done\d.*s$")] * 10
        expect(branches).to_contain_text([re.compile(r"^Map.*running.+s$"), f"no. 12{MARKUP}dead", "no. 2", f"step '{MARKUP}'running", *done])
        self.assert_sound()
        self.button("Cancel").click()
        self.confirm("This also stops 3 jobs below it.", "Cancel the job")

        # Now the tree is from the history, which has no maps.
        expect(branches).to_contain_text(["cancelled", "cancelled", *done[:8]])
        self.expect_absent(f"a[href='#/queues/pages/{mapped['job']['id']}']")
        branches.filter(has_text="cancelled", has_not_text="onerror").get_by_role("button").click()
        expect(branches.filter(has_text="of scans")).to_contain_text("cancelled")
        self.open(f"jobs?parent={root}@books")
        expect(self.rows("Found jobs")).to_have_count(12)

    def test_an_ended_map_lists_its_items_and_the_list_of_roots_leaves_them_out(self) -> None:
        root = self.node("queue/send", queue="albums", **task("album"))["id"]
        ask = self.delivery("albums")
        ask("queue/resume-steps")
        ask("queue/map", name="all", to="albums", items=1, messages=[task("photo")])
        ask("queue/step", name="cover", call={"queue": "albums", **task("cover")})
        for _ in range(2):
            self.delivery("albums")("queue/ack")
        self.open(f"queues/albums/{root}")
        self.button("Children of Map 'all'").click()
        expect(self.main.locator(".below .branch")).to_have_text([re.compile("^photo")])
        self.open("jobs?queue=albums")
        expect(self.rows("Found jobs")).to_have_count(3)
        self.main.get_by_role("link", name="Only roots").click()
        expect(self.rows("Found jobs").locator("strong")).to_have_text(["album"])

    def test_each_retry_of_a_job_that_was_given_up_asks_first(self) -> None:
        _, job = self.refund("gifts", "B-1")
        self.open(f"queues/gifts-shipping/{job}")
        self.button("Retry").click()
        self.confirm("Its caller has given this job up.", "Go back")
        self.open("queues/gifts-shipping?state=dead")
        self.main.get_by_label(f"Choose job {job}").check()
        self.button("Retry 1 chosen").click()
        self.confirm(f"Given up by a caller: {job}.", "Go back")
        self.button(f"Retry: job {job}").click()
        self.confirm("Its caller has given this job up.", "Go back")
        self.page.route(re.compile("/v1/(job/show|queue/explain)$"), lambda route: route.abort())
        self.button(f"Retry: job {job}").click()
        self.assertEqual(self.node("queue/show", queue="gifts-shipping")["dead"], 1)
        self.confirm("cannot tell whether", "Retry anyway")
        self.assertEqual(self.node("queue/show", queue="gifts-shipping")["ready"], 1)

    def test_a_finished_job_is_found_by_its_names_its_state_and_its_time(self) -> None:
        job = self.finish("mail", "greet", unique={"key": "u-7"})
        for by, text in [("id", str(job)), ("unique", "u-7"), ("task", "greet")]:
            self.open(f"jobs?queue=mail&by={by}&find=99999")
            expect(self.main).to_contain_text("No job matches")
            self.search(text)
            expect(self.rows("Found jobs")).to_contain_text(["greet"])
        for state, text in [("Dead", "No job matches"), ("Done", "maildone")]:
            self.main.get_by_role("combobox", name="State").select_option(label=state)
            expect(self.main).to_contain_text(text)
        self.main.get_by_label("Sent before").fill("2020-01-01T12:00")
        self.button("Search").click()
        expect(self.main).to_contain_text("No job matches")

    def test_a_job_is_found_by_its_tenant_and_the_time_of_its_end(self) -> None:
        self.finish("rents", "first", tenant="ann")
        self.finish("rents", "second", tenant="bob")
        self.node("queue/send", queue="rents", tenant="ann", **task("third"))
        self.open("jobs?queue=rents")
        for label, value, tasks in [
            ("Tenant", "ann", ["third", "first"]),
            ("Ended since", "2020-01-01T12:00", ["first"]),
            ("Ended before", "2020-01-02T12:00", []),
        ]:
            self.main.get_by_label(label).fill(value)
            self.button("Search").click()
            expect(self.rows("Found jobs").locator("strong")).to_have_text(tasks)
        expect(self.main).to_contain_text("No job matches")
        self.page.reload()
        expect(self.main.get_by_label("Tenant")).to_have_value("ann")
        expect(self.main.get_by_label("Ended before")).to_have_value("2020-01-02T12:00")

    def test_a_search_says_what_it_could_not_search(self) -> None:
        self.node("job/set-retention", queue="patients", values=False)
        self.finish("patients", "admit")
        self.addCleanup(self.node, "job/erase-all", queue="patients")
        self.open("jobs?queue=patients&find=ada")
        expect(self.main).to_contain_text("The history lacks some or all of the arguments of 1 job that may match.")
        expect(self.main).not_to_contain_text("The history is complete")
        answer = {"jobs": [], "complete_since_ms": 0, "unsearched": {"jobs": 0, "groups": 2}}
        self.page.route("**/v1/job/search", lambda route: route.fulfill(json=answer))
        self.button("Search").click()
        expect(self.main).to_contain_text("This search may have missed jobs. No answer came from 2 groups")

    def test_each_attempt_has_its_own_log_as_text(self) -> None:
        job = self.node("queue/send", queue="cards", **task("charge"))["id"]
        logs = [f"connecting\n  to {MARKUP}", '{"charged":17}']
        ask = self.delivery("cards")
        ask("queue/report-log", log=logs[0])
        ask("queue/nack", reason="declined", delay_ms=0)
        ask = self.delivery("cards")
        ask("queue/report-log", log=logs[1])
        ask("queue/ack")
        self.open(f"queues/cards/{job}")
        entries = self.main.get_by_role("list", name="Timeline").get_by_role("listitem")
        expect(entries.last.locator("pre")).to_be_visible()
        entries.first.get_by_text("Log", exact=True).click()
        self.assertEqual(entries.locator("pre").all_inner_texts(), logs)
        self.assert_sound()

    def test_a_finished_job_has_its_total_time_beside_that_of_its_last_attempt(self) -> None:
        self.finish("parcels", "ship")
        answer = self.node("queue/finished", queue="parcels")
        answer["jobs"][0] |= {"duration_ms": 40, "age_ms": 185_000}
        self.page.route("**/v1/queue/finished", lambda route: route.fulfill(json=answer))
        self.open("queues/parcels?state=finished")
        expect(self.main.get_by_role("group", name="Last jobs").locator("th")).to_contain_text(["Last attempt", "Total time"])
        expect(self.rows("Last jobs").locator("td")).to_contain_text(["40 ms", "3 min 5 s"])

    def test_a_search_goes_through_empty_pages_and_only_its_user_repeats_it(self) -> None:
        self.finish("stack", "needle")
        found = self.node("job/search", task="needle")["jobs"]
        cursors: list[str] = []

        def search(route: Route) -> None:
            cursors.append(after := (route.request.post_data_json or {}).get("after", ""))
            route.fulfill(json={"complete_since_ms": 1, **({"jobs": found} if after == "xx" else {"jobs": [], "next": f"{after}x"})})

        self.page.route("**/v1/job/search", search)
        self.page.clock.install()
        self.open("jobs?find=needle")
        expect(self.rows("Found jobs")).to_contain_text(["needle"])
        with self.page.expect_response("**/v1/access/show"):
            self.page.clock.fast_forward("30:00")
        self.assertEqual(cursors, ["", "x", "xx"])
        self.button("Search").click()
        expect(self.rows("Found jobs")).to_contain_text(["needle"])
        self.assertEqual(cursors, ["", "x", "xx"] * 2)

    def test_a_job_that_has_moved_is_linked_in_both_directions(self) -> None:
        self.node("queue/declare", queue="lost")
        self.node("queue/amend", queue="left", settings={"dead_to": "lost"})
        job = self.bury("left", "no luck", '{"task":"pay"}')
        letter = self.node.take("lost")["id"]
        self.open(f"queues/lost/{letter}")
        self.main.get_by_role("link", name=f"Job {job} of left").click()
        expect(self.main).to_contain_text(f"Moved toJob {letter} of lost")

    def test_a_task_has_charts(self) -> None:
        self.finish("bills", "<b>bill/?")
        answer = self.node("job/tasks", queue="bills")
        answer["tasks"][0]["samples"][-1]["at_ms"] -= 1
        self.page.route("**/v1/job/tasks", lambda route: route.fulfill(json=answer))
        self.open("queues/bills?state=finished")
        self.rows("Tasks").get_by_role("link").click()
        expect(self.main.locator("h1, h2")).to_have_text(["<b>bill/?", "Rate", "Failures", "Wait", "Duration", "Latest jobs"])
        expect(self.main.locator(".plot .in_flight .lone")).to_have_count(1)
        expect(self.rows("Latest jobs")).to_contain_text(["done"])

    def test_celery_tasks_have_the_outcome_that_their_worker_has_reported(self) -> None:
        for _ in range(2):
            self.finish("celery", "invoice")
        # Only the native protocol takes a worker's report.
        answer = self.node("queue/finished", queue="celery")
        for job, outcome in zip(answer["jobs"], ["failed", "acknowledged"], strict=True):
            job["task_outcome"] = outcome
        answer["tasks"][0] |= {"done": 0, "failed": 1, "acknowledged": 1}
        self.page.route("**/v1/queue/finished", lambda route: route.fulfill(json=answer))
        self.open("queues/celery?state=finished")
        expect(self.rows("Last jobs").locator(".badge:not(.good)")).to_have_text(["failed", "acknowledged"])
        expect(self.rows("Tasks").locator("td")).to_contain_text(["invoice", "0", "1", "0", "1"])

    def test_a_schedule_shows_how_its_runs_have_ended(self) -> None:
        self.node("schedule/put", schedule="report", queue="exports", every_ms=1_000, skip_if_unfinished=True, message=task("export"))
        receipt = self.node.take("exports", visibility_ms=HOLD_MS)["receipt"]
        self.node("schedule/pause", schedule="report", queue="exports")
        self.node("queue/nack", queue="exports", receipt=receipt, reason="the disk is full", reject=True)
        self.open("schedules")
        expect(self.rows("Schedules").get_by_role("link", name="dead")).to_be_visible()
        self.main.get_by_role("link", name="report").click()
        expect(self.rows("Last runs")).to_contain_text(["the disk is fulldead"])

    def test_a_worker_is_listed_with_its_queues_its_version_and_its_jobs(self) -> None:
        running = [{"queue": "images", "id": 7, "task": "<b>resize", "for_ms": 90_000}]
        self.open("workers")
        expect(self.main).to_contain_text("No workers")
        self.node("job/announce-worker", instance="5f3a", name=MARKUP, version="go 0.5.0", queues=["images"], concurrency=4, running=running)
        self.main.get_by_role("searchbox").fill("images")
        expect(self.rows("Workers").locator("td")).to_contain_text([f"{MARKUP} go 0.5.0", "images", "Job 7 <b>resize · 1 min", "1 of 4"])
        expect(self.main.get_by_role("link", name="Job 7")).to_have_attribute("href", "#/queues/images/7")
        self.assert_sound()

    def test_a_request_that_needs_a_higher_level_shows_how_to_upgrade(self) -> None:
        refusal = {"code": "InvalidArgument", "hint": "needs_level", "detail": "in any words"}
        self.page.route("**/v1/job/*", lambda route: route.fulfill(status=409, json=refusal))
        for address in ["workers", "jobs"]:
            self.open(address)
            expect(self.main).to_contain_text("Upgrade the nodes first")
            expect(self.main).to_contain_text("trine cluster upgrade")
