"""An operator's tasks on a cluster without an access file. The tests run in the order of their names."""

import contextlib
import http.client
import json
import os
import re
import time
from collections.abc import Callable
from urllib.parse import quote

from browsing import MARKUP, URLS, Browsing, settled
from nodes import Node
from playwright.sync_api import Route, expect


class Operator(Browsing):
    def test_00_an_empty_cluster_says_how_to_begin(self) -> None:
        self.page.goto(URLS[0])
        expect(self.main).to_contain_text("All 3 nodes are ready")
        expect(self.main).to_contain_text("trine queue push")
        for section, text in [("Schedules", "No schedules yet"), ("Locks", "No lock is in use"), ("Cache", "The cache is empty")]:
            settled(self.page).get_by_role("link", name=section, exact=True).click()
            expect(self.main).to_contain_text(text)

    def test_a_dead_job_is_found_read_retried_and_done(self) -> None:
        job = self.bury("mail", "ValueError: no such address", '{"order":12345678901234567890}', keep_ms=600_000, headers={"lang": "en"})
        self.open("")
        self.main.get_by_role("link", name=re.compile("^mail.*no such address")).click()
        self.main.get_by_role("link", name=f"Message {job}").click()
        expect(self.page).to_have_title(f"Message {job} · Trine")
        self.page.reload()
        for text in ["Rejected", "Traceback of ValueError: no such address", '"order": 12345678901234567890', "lang"]:
            expect(self.main).to_contain_text(text)
        self.button("Retry").click()
        self.node("queue/ack", queue="mail", receipt=self.node.take("mail")["receipt"])
        expect(self.main.locator("header").get_by_text("done", exact=True)).to_be_visible()

    def test_a_message_from_sqs_shows_its_body_and_its_attributes(self) -> None:
        self.node("queue/declare", queue="from-sqs", policy={})
        self.addCleanup(self.node, "queue/delete", queue="from-sqs")
        attributes = {"weight": {"DataType": "Number.kg", "StringValue": "12.75"}}
        request = {"QueueUrl": "from-sqs", "MessageBody": "a parcel", "MessageGroupId": "north-depot", "MessageAttributes": attributes}
        with contextlib.closing(http.client.HTTPConnection(os.environ["TRINE_SQS_ADDRESS"], timeout=70)) as connection:
            connection.request("POST", "/", json.dumps(request), {"X-Amz-Target": "AmazonSQS.SendMessage"})
            self.assertIn("MessageId", json.load(connection.getresponse()))
        self.open("queues/from-sqs?state=ready")
        self.main.get_by_role("link", name=re.compile("^Message ")).click()
        for text in ["Number.kg", "weight", "12.75", "north-depot", "a parcel"]:
            expect(self.main).to_contain_text(text)

    def test_a_message_is_sent_run_and_cancelled_in_a_paused_queue_with_partitions(self) -> None:
        self.node("queue/declare", queue="clicks", policy={"partitions": 2})
        self.open("queues/clicks?state=scheduled")
        self.button("Pause").click()
        self.confirm("Pause clicks?", "Pause")
        expect(self.main).to_contain_text("The queue is paused.")
        self.button("Send a test message").click()
        self.dialog.get_by_label("Delay in seconds").fill("3600")
        self.confirm("Send a test message to clicks", "Send")
        self.main.get_by_role("link", name=re.compile("^Message ")).click()
        expect(self.main).to_contain_text('"test": true')
        self.button("Run now").click()
        expect(self.main.locator("header").get_by_text("Ready", exact=True)).to_be_visible()
        self.button("Cancel").click()
        self.confirm("for good", "Cancel the message")
        self.assertEqual(self.node("queue/show", queue="clicks")["ready"], 0)

    def test_a_queue_shows_its_attributes_and_links_to_its_dead_letter_queue(self) -> None:
        self.node("queue/amend", queue="letters", settings={"dead_to": "lost-letters", "attributes": {"team": "<b>post</b>"}})
        self.open("queues/letters")
        expect(self.main).to_contain_text("<b>post</b>")
        self.main.get_by_role("link", name="lost-letters").click()
        expect(self.main.locator("h1")).to_have_text("lost-letters")

    def test_queues_are_filtered_sorted_and_paged_and_a_refresh_disturbs_nothing(self) -> None:
        for number in [*range(55), 7]:
            self.node("queue/send", queue=f"page-{number:02}", body={"text": "m"})
        self.open("queues")
        rows = self.main.locator("tbody tr")
        expect(rows).to_have_count(50)
        self.page.keyboard.press("/")
        self.page.keyboard.type("page-")
        expect(self.main).to_contain_text("55 queues")
        expect(self.main.get_by_role("searchbox")).to_be_focused()
        self.main.get_by_role("link", name="Next").click()
        expect(rows).to_have_count(5)
        self.main.get_by_role("link", name="Previous").click()
        self.main.locator("thead").get_by_role("link", name="Ready").click()
        expect(rows.first).to_contain_text("page-07")
        moving = self.main.get_by_role("link", name="page-09")
        moving.focus()
        self.node("queue/send-batch", queue="page-09", messages=[{"body": {"text": "m"}}] * 5)
        expect(rows.first).to_contain_text("page-09")
        expect(moving).to_be_focused()

    def test_a_schedule_is_run_and_paused(self) -> None:
        self.node("schedule/put", schedule="report", queue="exports", cron="@yearly", message={"body": {"text": "m"}})
        self.open("schedules")
        row = self.main.get_by_role("row", name=re.compile("^report"))
        expect(row).to_contain_text(re.compile(r"in \d+"))
        self.button("Run now: report").click()
        self.confirm("sends its message to exports", "Run now")
        self.assertEqual(self.node("queue/show", queue="exports")["ready"], 1)
        self.button("Pause: report").click()
        expect(row).to_contain_text("paused")

    def test_a_chain_of_waits_is_pictured_and_a_lock_is_forced(self) -> None:
        for lock, client in [("ledger", "migration"), ("stock", "checkout")]:
            self.node("lock/acquire", lock=lock, client=client, lease_ms=600_000)
        self.open("locks")
        waiting = self.wait_for_lock("ledger", "checkout")
        self.wait_for_lock("stock", "restock")
        picture = self.main.get_by_role("group", name="Who waits for whom")
        for arrow in ["waits for stock", "is held by checkout", "waits for ledger", "is held by migration"]:
            expect(picture).to_contain_text(arrow)
        self.button("Force-release ledger").click()
        self.confirm("takes the lock from migration", "Force-release")
        waiting.join()
        self.assertEqual(self.node("lock/explain", lock="ledger")["holders"][0]["client"], "checkout")

    def test_a_key_shows_its_state_on_each_node_as_it_changes(self) -> None:
        self.node("cache/put", key="price", value={"text": "19.90"}, through=True)
        self.open("cache")
        self.main.get_by_role("link", name="price", exact=True).click()
        self.button("Read through node1").click()
        expect(self.main).to_contain_text("19.90")
        Node(URLS[1])("cache/get", key="price")
        expect(self.main.locator(".letter")).to_have_text(["S", "S", "I"])
        Node(URLS[2])("cache/put", key="price", value={"text": "21.50"})
        expect(self.main.locator(".letter")).to_have_text(["I", "I", re.compile("[MEI]")])
        expect(self.main).to_contain_text("Another node writes")

    def test_markup_stays_text_and_every_view_is_accessible_and_fits_a_phone(self) -> None:
        name, queue = quote(MARKUP, safe=""), quote(MARKUP[:28], safe="")
        job = self.bury(MARKUP[:28], MARKUP, f"{MARKUP}\u202e", headers={"name": MARKUP}, key=MARKUP)
        self.node("schedule/put", schedule="<b>nightly", queue=MARKUP[:28], cron="@yearly", message={"body": {"text": MARKUP}})
        self.node("lock/acquire", lock=MARKUP, client=MARKUP, lease_ms=600_000, note=MARKUP)
        self.wait_for_lock(MARKUP, "<b>waiter")
        self.node("cache/put", key=MARKUP, value={"text": MARKUP}, through=True)
        views = [
            ("", "Overview"),
            ("queues?contains=img", "Queues"),
            (f"queues/{queue}?state=dead", MARKUP[:28]),
            ("schedules", "Schedules"),
            ("locks", "Locks"),
            (f"locks/{name}", MARKUP),
            (f"schedules/{queue}/%3Cb%3Enightly", "<b>nightly"),
            (f"cache/{name}", MARKUP),
            (f"queues/{queue}/{job}", f"Message {job}"),
        ]
        for number, (address, title) in enumerate(views):
            self.open(address)
            expect(self.page).to_have_title(f"{title} · Trine")
            self.page.emulate_media(color_scheme="dark" if number % 2 else "light")
            expect(self.main).to_contain_text(MARKUP[:28])
            self.assert_accessible()
            self.expect_absent("img, b")
            self.page.set_viewport_size({"width": 390, "height": 844})
            self.assertLessEqual(self.page.evaluate("document.documentElement.scrollWidth"), 390, address)
            self.page.set_viewport_size({"width": 1440, "height": 900})
        expect(self.main).to_contain_text(MARKUP + "\\u{202e}")
        self.button("Delete").click()
        self.assert_accessible()

    def test_a_task_keeps_its_numbers_and_the_node_s_words_are_plain(self) -> None:
        body = '{"task":"bill","args":[1970670598291982290,"7"],"kwargs":{"sum":[-1.10]}}'
        job = self.node("queue/send", queue="bills", body={"text": body})["id"]
        self.open("queues/bills")
        expect(self.main).to_contain_text('bill(1970670598291982290, "7", sum=[-1.10])')
        expect(self.main).to_contain_text("1 message is ready, and nobody asks for it.")
        self.open(f"queues/bills/{job}")
        expect(self.main).to_contain_text("the next consumer gets it.")
        self.node.take("bills", consumer="1 keys", visibility_ms=600_000)
        expect(self.main).to_contain_text("It is delivered to '1 keys' in attempt 1, with token")

    def test_times_go_by_the_clock_of_the_node(self) -> None:
        self.bury("late", "no reason")
        self.page.clock.install(time=time.time() + 3 * 86_400)
        self.open("queues/late?state=dead")
        expect(self.main.locator("td time")).to_have_text(re.compile(r"^(now|(\d+ (s|min) )+ago)$"))

    def test_a_wrong_address_has_a_way_back(self) -> None:
        self.open("queues/mail/first")
        expect(self.page).to_have_title("No such page · Trine")
        self.open("queues?sort=colour")
        self.main.get_by_role("link", name="Leave out its options").click()
        expect(self.page).to_have_url(re.compile("#/queues$"))

    def test_a_filter_does_not_make_the_page_rank_many_queues_more_often(self) -> None:
        filtered: list[bool] = []

        def rank(route: Route) -> None:
            has_filter = "contains" in (route.request.post_data or "")
            filtered.append(has_filter)
            route.fulfill(json=self.node("queue/rank", contains="no-such-name") | {"total": 0 if has_filter else 100_000})

        self.page.route("**/v1/queue/rank", rank)
        began = time.monotonic()
        self.open("queues?contains=no-such-name")
        for _ in range(6):
            self.page.wait_for_event("response", lambda response: response.url.endswith("/cluster/show"))
        expect(self.main).to_contain_text("No queue matches")
        # The first answer may come before the number of all queues.
        self.assertLessEqual(sum(filtered), 2 + (time.monotonic() - began) / 30)

    def test_a_lock_that_passes_on_during_the_question_is_not_forced(self) -> None:
        token = self.node("lock/acquire", lock="turn", client="first", lease_ms=600_000)["token"]
        self.open("locks/turn")
        self.button("Force-release").click()
        expect(self.dialog).to_contain_text(f"first, with token {token}")
        self.node("lock/release", lock="turn", client="first", token=token)
        self.node("lock/acquire", lock="turn", client="second", lease_ms=600_000)
        self.dialog.get_by_role("button", name="Force-release").click()
        expect(self.dialog).to_contain_text("The holders have changed")
        self.assertEqual(self.node("lock/explain", lock="turn")["holders"][0]["client"], "second")

    def test_names_that_differ_in_white_space_look_different(self) -> None:
        for end in ["", "\n", " ", "\u200b"]:
            self.node("queue/send", queue=f"twin{end}", body={"text": "m"})
        self.open("queues?contains=twin")
        expect(self.main.locator("tbody a")).to_have_text(["twin", r"twin\u{a}", r"twin\u{20}", r"twin\u{200b}"])

    def test_large_bodies_are_fetched_less_often(self) -> None:
        self.node("queue/send", queue="videos", body={"text": "m" * 1_000_000})
        asked: list[str] = []
        self.page.on("request", lambda request: asked.append(request.url))
        began = time.monotonic()
        self.open("queues/videos")
        expect(self.main).to_contain_text("mmmm")
        for _ in range(3):
            self.page.wait_for_event("response", lambda response: response.url.endswith("/queue/show"))
        self.assertLessEqual(sum(url.endswith("/search") for url in asked), 1 + (time.monotonic() - began) / 10)

    def test_an_expired_sign_in_at_a_proxy_is_not_taken_for_a_dead_node(self) -> None:
        self.open("locks")
        refusals: list[Callable[[Route], None]] = [
            lambda route: route.fulfill(status=401, body="{}"),
            lambda route: route.fulfill(status=302, headers={"location": "/sign-in"}),
            lambda route: route.fulfill(content_type="text/html", body="<form>"),
        ]
        for refuse in refusals:
            expect(settled(self.page).get_by_role("link", name="via node1")).to_be_visible()
            self.page.route("**/v1/**", refuse)
            expect(self.main.get_by_role("alert")).to_contain_text("Reload the page to sign in")
            self.page.unroute("**/v1/**")

    def serve_behind_a_prefix(self) -> None:
        def proxy(route: Route) -> None:
            if "/trine/" in route.request.url:
                route.continue_(url=route.request.url.replace("/trine/", "/"))
            else:
                route.abort()

        self.page.route("**/*", proxy)

    def test_the_api_reference_works_behind_a_prefix(self) -> None:
        self.serve_behind_a_prefix()
        self.page.goto(f"{URLS[0]}/trine/docs")
        form = self.page.locator(".opblock", has=self.page.locator('[data-path="/v1/access/show"]'))
        form.locator(".opblock-summary-control").click()
        expect(form.locator("textarea")).to_contain_text("{")
        form.get_by_role("button", name="Execute").click()
        expect(form.locator(".live-responses-table")).to_contain_text('"restricted": false')
        self.page.get_by_role("link", name="The reference on one page").click()
        expect(self.page).to_have_url(f"{URLS[0]}/trine/redoc")
        expect(self.page.get_by_role("main")).to_contain_text("/v1/lock/fence")

    def test_the_console_works_behind_a_prefix_and_rests_in_a_hidden_tab(self) -> None:
        self.serve_behind_a_prefix()
        self.page.clock.install()
        self.page.goto(f"{URLS[0]}/trine/console/#/schedules")
        expect(self.page.get_by_role("link", name="3 of 3 nodes")).to_be_visible()
        self.expect_loaded()
        # The page counts its own requests, because those under way reach the proxy later.
        self.page.evaluate("""() => {
            Object.defineProperty(document, "hidden", { value: true, configurable: true });
            const real = fetch;
            window.requests = 0;
            window.fetch = (...given) => (requests++, real(...given));
        }""")
        self.page.clock.run_for(10_000)
        self.assertEqual(self.page.evaluate("requests"), 0)
        with self.page.expect_request("**/trine/v1/**"):
            self.page.evaluate("delete document.hidden")
