"""The page of a queue: finding messages, changing exactly those that a question names, its history and its policy."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from urllib.parse import quote

from browsing import MARKUP, Browsing
from nodes import Json
from playwright.sync_api import Route, expect


class Messages(Browsing):
    def counts(self, queue: str, *states: str) -> list[int]:
        shown = self.node("queue/show", queue=queue)
        return [shown[state] for state in states]

    def expect_toast(self, text: str) -> None:
        expect(self.page.locator("#toasts")).to_contain_text(text)

    def test_failures_are_grouped_by_cause_and_a_group_is_retried_or_deleted(self) -> None:
        self.fail_all("pay", [*(f"order {number} was declined" for number in range(30)), MARKUP, MARKUP], reject=True)
        self.open("queues/pay?state=dead")
        expect(self.rows("Dead messages").first).to_contain_text("job 31")
        groups = self.main.locator(".reasons a")
        expect(groups).to_have_text([re.compile(r"^30order \* was declinedsuch as order \d+ was declinedfirst .* last "), re.compile("^2<img")])
        groups.last.click()
        expect(self.rows("Dead messages")).to_have_count(2)
        self.assert_sound()
        self.main.get_by_role("button", name="Delete 2 messages").click()
        expect(self.dialog).to_contain_text("Delete 2 dead messages of pay?")
        self.assert_sound()
        self.fail_all("pay", [MARKUP], reject=True)
        self.confirm("<img src=x", "Delete")
        self.assertEqual(self.counts("pay", "dead"), [31])
        self.button("Retry 30 messages: order * was declined").click()
        self.dialog.get_by_label("Messages per second").fill("100")
        self.confirm("Retry 30 dead messages of pay?", "Retry")
        expect(self.main.get_by_role("link", name="Ready 30")).to_be_visible()

    def test_retrying_messages_stand_apart_from_scheduled_ones(self) -> None:
        self.node("queue/send", queue="hooks", body={"text": "tomorrow"}, delay_ms=86_400_000)
        self.fail_all("hooks", [MARKUP, "503"], delay_ms=600_000)
        self.open("")
        self.main.get_by_role("link", name=re.compile(r"^Scheduled \d")).click()
        expect(self.rows("Queues").first).to_contain_text("hooks")
        self.open("queues/hooks")
        self.main.get_by_role("link", name="Scheduled 1").click()
        expect(self.rows("Scheduled messages")).to_contain_text(["tomorrow"])
        self.main.get_by_role("link", name="Retrying 2").click()
        expect(self.rows("Retrying messages")).to_contain_text(["503", MARKUP])
        self.assert_sound()
        self.button("Retry all 2").click()
        self.confirm("Retry 2 retrying messages of hooks?", "Retry")
        self.assertEqual(self.counts("hooks", "ready", "delayed"), [2, 1])

    def test_a_purge_takes_no_more_than_its_question_names_and_says_what_it_spared(self) -> None:
        revived, *_ = self.fail_all("junk", ["a test"] * 3, reject=True)
        self.open("queues/junk?state=dead")
        self.button("Purge").click()
        self.page.keyboard.press("Escape")
        self.button("Purge").click()
        expect(self.dialog.locator("option:checked")).to_have_text("Dead messages (3)")
        self.fail_all("junk", ["the bank is down"] * 4, reject=True)
        self.node("queue/run", queue="junk", job={"id": revived})
        self.confirm("children of a removed job are stopped too", "Purge")
        self.expect_toast("Removed 2 messages from junk. Spared 1")
        self.assertEqual(self.counts("junk", "dead", "ready"), [4, 1])

    def test_a_job_is_found_by_each_of_its_names_in_any_state(self) -> None:
        job = self.bury("crowd", "bounced", '{"task":"mail:send","args":["Zoë <b>"]}', key="k-7", tenant="acme", unique={"key": "u-7"})
        self.node("queue/send-batch", queue="crowd", messages=[{"body": {"text": "other"}}] * 60)
        self.open("queues/crowd")
        for by, text in [("Text", "zoë <B>"), ("Id", str(job)), ("Task", "mail:send"), ("Key", "k-7"), ("Tenant", "acme"), ("Unique key", "u-7")]:
            self.main.get_by_label("Find by").select_option(label=by)
            self.main.get_by_role("searchbox").fill("99999")
            expect(self.main).to_contain_text("No message matches")
            self.main.get_by_role("searchbox").fill(text)
            expect(self.rows("Found messages")).to_contain_text([re.compile('mail:send\\("Zoë <b>"\\).*Dead')])
        self.assert_sound()
        self.main.get_by_role("link", name="Look only in Ready").click()
        expect(self.main).to_contain_text("No message matches")

    def test_a_search_says_how_far_it_has_looked_and_goes_on(self) -> None:
        for text in ["needle", "hay"]:
            self.node("queue/send", queue="stack", body={"text": text})
        first: Json = self.node("queue/search", queue="stack", count_max=1) | {"messages": []}
        later: list[Route] = []
        is_held = True

        def search(route: Route) -> None:
            if "after" not in (route.request.post_data_json or {}):
                route.fulfill(json=first)
            elif is_held:
                later.append(route)
            else:
                route.continue_()

        self.page.route("**/v1/queue/search", search)
        with self.page.expect_request(lambda request: '"after"' in (request.post_data or "")):
            self.open("queues/stack?find=needle")
        expect(self.main).to_contain_text("Looking on, after the newest 1 of 2 messages")
        self.assert_accessible()
        # On a slow machine, the page gives up on a held request and sends another.
        is_held = False
        for route in later:
            route.continue_()
        expect(self.rows("Found messages")).to_contain_text(["needle"])
        expect(self.main).to_contain_text("Looked at all 2 messages")

    def test_chosen_rows_of_several_partitions_are_changed_as_the_list_has_shown_them(self) -> None:
        self.node("queue/declare", queue="wide", policy={"partitions": 3})
        for number in range(6):
            self.fail_all(f"wide#{number % 3}", [f"reason {'abcdef'[number]}"], reject=True)
        self.open("queues/wide?state=dead")
        rows = self.rows("Dead messages")
        for letter in "ab":
            rows.filter(has_text=f"reason {letter}").get_by_role("checkbox").check()
        self.button("Retry 2 chosen").click()
        self.confirm("Retry 2 messages of wide?", "Retry")
        expect(rows).to_have_count(4)
        self.main.get_by_label("Choose all on this page").check()
        expect(self.main).to_contain_text("The list stands still")
        self.assert_sound()
        # One of the four messages dies again after the list has shown it, so the deletion spares that message.
        self.node("queue/retry", queue="wide", state="dead", text="reason c")
        self.node("queue/nack", queue="wide#2", receipt=self.node.take("wide#2")["receipt"], reason="news", reject=True)
        self.button("Delete 4 chosen").click()
        self.confirm("Delete 4 messages of wide?", "Delete")
        self.expect_toast("Removed 3 messages from wide. Spared 1")
        expect(rows).to_contain_text(["news"])
        self.assertEqual(self.counts("wide", "ready", "dead"), [2, 1])

    def test_finished_jobs_are_listed_with_the_figures_of_their_tasks(self) -> None:
        task = "<b>bill\u202e"
        body = {"text": f'{{"task":"{task}"}}'}
        self.bury("bills", "no", body["text"])
        job = self.node("queue/send", queue="bills", body=body)["id"]
        self.node("queue/ack", queue="bills", receipt=self.node.take("bills")["receipt"])
        self.open("queues/bills")
        self.main.get_by_role("link", name="Finished 1").click()
        expect(self.rows("Tasks").locator("td")).to_contain_text(["<b>bill\\u{202e}", "1", "1", "1"])
        expect(self.rows("Last jobs")).to_contain_text(["done", "dead"])
        self.assert_sound()
        self.main.get_by_role("link", name=f"Job {job}").click()
        for text in ["Attempt 1done", "<b>bill", "Time in the queue"]:
            expect(self.main).to_contain_text(text)

    def test_a_dead_letter_queue_counts_as_dead_shows_its_causes_and_sends_messages_back(self) -> None:
        source = "<b>orders"
        self.node("queue/declare", queue="lost")
        self.node("queue/amend", queue=source, settings={"dead_to": "lost"})
        self.fail_all(source, ["the bank is down"] * 40 + [MARKUP] * 2, reject=True)
        self.open("")
        expect(self.main.get_by_role("link", name=re.compile(r"^Dead \d+ 42 as dead letters"))).to_be_visible()
        self.main.get_by_role("link", name=re.compile("^lost.*the bank is down")).click()
        expect(self.main.get_by_role("link", name=source).first).to_have_attribute("href", f"#/queues/{quote(source)}")
        self.main.get_by_role("button", name="Send back 2 messages").click()
        self.confirm("Send 2 messages of lost back?", "Send back")
        expect(self.main).to_contain_text("2 messages went back.")
        self.button("Send all back").click()
        self.dialog.get_by_label("Messages per second").fill("1")
        self.confirm("Send 40 messages of lost back?", "Send back")
        expect(self.main).to_contain_text(re.compile(r"Sending back: [1-9]\d* of 40"))
        self.assert_sound()
        self.button("Stop").click()
        expect(self.main).to_contain_text("the move was stopped")
        self.assertEqual(self.counts(source, "ready")[0] + self.counts("lost", "ready")[0], 42)

    def test_every_setting_can_be_changed_and_only_changes_are_sent(self) -> None:
        self.node("queue/declare", queue="spare")
        self.node("queue/amend", queue="tuned", settings={"visibility_ms": 90_500, "messages_max": 7, "fair": True, "weights": {"<b>": 2}})
        self.open("queues/tuned")
        expect(self.main).to_contain_text("no limit, unless a message brings one")
        self.button("Change the policy").click()
        self.assert_sound()
        schema = self.page.request.get(f"{self.node.url}/openapi.json").json()["components"]["schemas"]["Settings"]
        names = {name.split()[0] for name in self.dialog.locator("[name]").evaluate_all("all => all.map(it => it.name)")}
        self.assertEqual(names, set(schema["properties"]) - {"attributes", "remove_attributes"})
        self.dialog.get_by_label("Deduplication window").fill("soon")
        self.dialog.get_by_role("button", name="Save").click()
        expect(self.dialog.get_by_role("alert")).to_contain_text("Deduplication window: “soon” is not like")
        texts = {"Deduplication window": "1.5 min", "Attempts": "4", "Most messages": "", "Most bytes": "2 MiB", "Dead-letter queue": "spare"}
        texts |= {"Ends of jobs go to": "spare", "Published ends": "dead, cancelled"}
        self.dialog.get_by_role("combobox", name="Back-off").select_option(label="Doubling")
        for label, text in (texts | {"First wait": "2 s", "Longest wait": "1 h", "Rate of deliveries": "10", "Weights of": "acme = 3"}).items():
            self.dialog.get_by_role("textbox", name=label).fill(text)
        for label, word in [("A full queue", "drops its oldest"), ("Expired messages", "become dead"), ("hold for", "each tenant")]:
            self.dialog.get_by_role("combobox", name=label).select_option(label=word)
        with self.page.expect_request("**/v1/queue/amend") as amend:
            self.confirm("Change the policy of tuned", "Save")
        changes: Json = {
            "max_deliveries": 4,
            "back_off": {"exponential": {"first_ms": 2_000, "max_ms": 3_600_000, "jitter_percent": 0}},
            "dead_to": "spare",
            "events_to": "spare",
            "events": ["dead", "cancelled"],
            "rate": {"count": 10},
            "limit_by": "tenant",
            "messages_max": 0,
            "bytes_max": 2 << 20,
            "overflow": "drop_oldest",
            "dedup_window_ms": 90_000,
            "expired": "bury",
            "weights": {"<b>": 1, "acme": 3},
        }
        self.assertEqual(amend.value.post_data_json, {"queue": "tuned", "settings": changes})
        expect(self.main).to_contain_text("doubles from 2 s to 1 h")
        expect(self.main).to_contain_text("Ends of jobs go tospare")

    def test_a_policy_that_destroys_present_messages_asks_again(self) -> None:
        self.bury("aged", "no")
        self.node("queue/send-batch", queue="aged", messages=[{"body": {"text": "old"}}] * 4)
        self.node("queue/amend", queue="aged", settings={"overflow": "drop_oldest"})
        self.open("queues/aged")
        expect(self.main).to_contain_text("drops its oldest")
        for label, text, question in [
            ("Ready messages expire after", "1 ms", "4 ready messages"),
            ("Dead messages go after", "1 ms", "1 dead message"),
            ("Most messages", "2", "the oldest 4 of its 5 messages"),
            ("Most bytes", "1 B", "of its 5 messages"),
        ]:
            self.button("Change the policy").click()
            self.dialog.get_by_role("textbox", name=label).fill(text)
            self.dialog.get_by_role("button", name="Save").click()
            expect(self.dialog).to_contain_text(question)
            self.dialog.get_by_role("button", name="Go back").click()
        self.assertEqual(self.counts("aged", "ready", "dead"), [4, 1])
        self.button("Change the policy").click()
        self.dialog.get_by_role("textbox", name="Ready messages expire after").fill("1 ms")
        self.dialog.get_by_role("textbox", name="Dead-letter queue").fill("nowhere")
        self.dialog.get_by_role("button", name="Save").click()
        self.confirm("for good", "Save and lose them")
        self.expect_toast("stay here until nowhere is declared")
        expect(self.main.get_by_role("link", name="Ready 0")).to_be_visible()

    def test_the_deletion_of_one_message_spares_it_if_it_has_changed(self) -> None:
        job = self.bury("single", "no")
        self.open("queues/single?state=dead")
        self.button(f"Delete: message {job}").click()
        expect(self.dialog).to_contain_text("for good")
        self.node("queue/run", queue="single", job={"id": job})
        self.dialog.get_by_role("button", name="Delete the message").click()
        expect(self.dialog.get_by_role("alert")).to_contain_text("has changed")
        self.assertEqual(self.counts("single", "ready"), [1])

    def test_a_dead_letter_leads_to_its_traceback_and_the_original_offers_no_action(self) -> None:
        self.node("queue/declare", queue="kept")
        # Another test counts the dead letters of the cluster.
        self.addCleanup(self.node, "queue/remove", queue="kept")
        self.bury("left", "no luck")
        self.node("queue/amend", queue="left", settings={"dead_to": "kept"})
        self.open("queues/kept")
        self.main.get_by_role("link", name=re.compile("^Message ")).click()
        self.main.get_by_role("link", name="attempts and traceback").click()
        expect(self.main).to_contain_text("Traceback of no luck")
        expect(self.main).to_contain_text("It has moved to")
        self.expect_absent('role=button[name="Retry"]')
        self.expect_absent('role=button[name="Delete"]')

    def test_a_job_lists_its_steps_as_text_and_leads_to_the_job_that_it_calls(self) -> None:
        job = self.node("queue/send", queue="orders", body={"text": "an order"})["id"]
        step = partial(self.node, "queue/step", queue="orders", receipt=self.node.take("orders", visibility_ms=600_000)["receipt"])
        step(name=MARKUP, result={"text": json.dumps({"id": 2**63, "note": MARKUP})})
        step(name="x" * 128, result={"text": '"<b>short</b>"'})
        step(name="cool off", sleep_ms=90_000_000)
        called = step(name="pack", call={"queue": "parcels/#?", "body": {"text": "a parcel"}})["job"]
        self.open(f"queues/orders/{job}")
        rows = self.main.get_by_role("list", name="Steps").get_by_role("listitem")
        expect(rows).to_have_count(4)
        expect(rows.filter(has_text="cool off")).to_have_text(re.compile(r"^cool offsleepwaiting.*ends in 1 d"))
        expect(rows.filter(has_text="x" * 128)).to_contain_text('"<b>short</b>"')
        expect(rows.locator("strong", has_text=MARKUP)).to_be_visible()
        rows.locator("summary").click()
        expect(rows.locator("pre")).to_contain_text(f'"id": {2**63},')
        self.assert_sound()
        rows.get_by_role("link", name=f"Job {called['id']} of parcels/#?").click()
        expect(self.main.locator("pre")).to_have_text("a parcel")

    def suspend(self, queue: str, name: str, **wait: object) -> int:
        """Sends a job that has a failed step, and then waits in another one."""
        job = self.node("queue/send", queue=queue, body={"text": "an order"})["id"]
        ask = partial(self.node, queue=queue, receipt=self.node.take(queue, visibility_ms=600_000)["receipt"])
        ask("queue/fail-step", name="charge", attempts=1, reason=json.dumps({"type": "Declined", "message": MARKUP, "data": {"code": 51}}))
        ask("queue/snooze", delay_ms=ask("queue/step", name=name, **wait)["left_ms"])
        return int(job)

    def test_waiting_jobs_are_grouped_by_their_wait_and_get_a_signal(self) -> None:
        job, _ = (self.suspend("approvals", "approved", wait={}) for _ in range(2))
        self.suspend("approvals", MARKUP, sleep_ms=90_000_000)
        self.node("queue/send", queue="approvals", body={"text": "a reminder"}, delay_ms=600_000)
        self.open("queues/approvals")
        self.main.get_by_role("link", name="3 in steps").click()
        expect(self.rows("Scheduled messages")).to_have_count(4)
        self.assert_sound()
        self.main.get_by_role("link", name=re.compile("^2 waits for the signal 'approved' the longest since")).click()
        expect(self.rows("Scheduled messages")).to_have_text([re.compile(r"waits for the signal 'approved' since .*\)\d\u2013")] * 2)
        self.main.get_by_role("link", name=f"Message {job}", exact=True).click()
        expect(self.main.get_by_role("list", name="Steps").locator("code")).to_have_text(f"Declined: {MARKUP}")
        self.button("Run now").click()
        self.confirm("does not end its wait in 'approved'", "Go back")
        self.button("Send signal").click()
        self.dialog.get_by_label("Value").fill("Ann")
        self.dialog.get_by_role("button", name="Send").click()
        expect(self.dialog).to_contain_text("The value is not JSON")
        self.dialog.get_by_label("Value").fill('"Ann"')
        self.confirm("Only the first signal", "Send")
        shown = self.node("queue/state", queue="approvals", job={"id": job})
        self.assertEqual((shown["state"], shown["steps"][-1]["value"]), ("waiting", {"text": '"Ann"'}))
        self.button("Send signal").click()
        self.dialog.get_by_label("Name").fill("approved")
        self.dialog.get_by_role("button", name="Send").click()
        expect(self.dialog).to_contain_text("The signal has no effect")

    def test_questions_warn_of_half_done_jobs_and_of_a_sleep_that_ends(self) -> None:
        job = self.suspend("trials", "month", sleep_ms=90_000_000)
        self.node("queue/send", queue="trials", body={"text": "a reminder"}, delay_ms=600_000)
        self.open("queues/trials?state=scheduled")
        self.button("Purge").click()
        expect(self.dialog.locator("option:checked")).to_have_text("Scheduled messages (2, 1 of them half done)")
        self.confirm("1 job of this queue is half done", "Go back")
        self.main.get_by_label("Choose all on this page").check()
        for action in ["Delete 2 chosen", f"Cancel: message {job}"]:
            self.button(action).click()
            self.confirm("1 job is half done", "Go back")
        self.button(f"Run now: message {job}").click()
        self.confirm("ends its sleep 'month' early", "End the sleep")
        self.node("queue/nack", queue="trials", receipt=self.node.take("trials")["receipt"], reason="no card", reject=True)
        self.open("queues/trials?state=dead")
        self.button("Delete 1 message: no card").click()
        self.confirm("1 job is half done", "Delete")

    def test_of_a_thousand_steps_the_waiting_one_comes_first_and_each_is_found(self) -> None:
        job = self.node("queue/send", queue="imports", body={"text": "a long one"})["id"]
        step = partial(self.node, "queue/step", queue="imports", receipt=self.node.take("imports", visibility_ms=600_000)["receipt"])
        step(name="approval", wait={})
        with ThreadPoolExecutor(16) as threads:
            list(threads.map(lambda number: step(name=f"page {number:03}", result={"text": str(number)}), range(999)))
        self.open(f"queues/imports/{job}")
        rows = self.main.get_by_role("list", name="Steps").get_by_role("listitem")
        expect(rows).to_have_count(25)
        expect(rows.first).to_have_text(re.compile("^approvalwaitwaitingfor [^,]*$"))
        self.main.get_by_role("link", name="Next").click()
        expect(self.main).to_contain_text("26 to 50 of 1,000 steps")
        self.main.get_by_label("Filter steps").fill("page 417")
        expect(rows).to_have_text([re.compile("^page 417rundone.*417$")])
        self.assert_sound()
