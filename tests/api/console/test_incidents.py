"""From the overview to the cause and the start of an incident, and the past in the charts. The last test kills a node."""

import os
import re
import signal
import time

from browsing import MARKUP, PIDS, URLS, Browsing, settled
from playwright.sync_api import Locator, Route, expect

SINCE = r"since \d\d:\d\d \("


class Incidents(Browsing):
    def incident(self, kind: str, name: str) -> Locator:
        row = self.main.locator(".incidents").get_by_role("link", name=re.compile(f"^{kind} {re.escape(name)} ", re.IGNORECASE))
        expect(row).to_contain_text(re.compile(SINCE))
        return row

    def test_a_failing_dependency(self) -> None:
        self.fail_all("hooks", [f"{MARKUP} for hook {number}" for number in range(8)], delay_ms=600_000)
        self.open("")
        expect(self.main.get_by_label("Health")).to_contain_text("jobs fail in")
        row = self.incident("Failing", "hooks")
        expect(row).to_contain_text(MARKUP)
        expect(self.main).not_to_contain_text("trine queue")
        self.assert_sound()
        row.click()
        expect(self.main).to_contain_text(re.compile(f"Most attempts fail, {SINCE}"))
        expect(self.main.locator(".reasons a")).to_contain_text([re.compile(r"^8<img.* for hook \*")])
        self.assert_sound()
        self.main.get_by_role("navigation", name="Breadcrumbs").get_by_role("link").click()
        expect(self.rows("Queues").filter(has_text="hooks")).to_contain_text("failing")

    def test_a_poison_job(self) -> None:
        job = self.node("queue/send", queue="images", body={"text": "a broken file"})["id"]
        for _ in range(6):
            self.node("queue/nack", queue="images", receipt=self.node.take("images")["receipt"], reason=MARKUP, delay_ms=0)
        self.open("queues/images")
        expect(self.main).to_contain_text(f"Message {job} fails again and again.")
        self.open("")
        self.incident("Looping", "images").click()
        expect(self.main.locator("pre")).to_have_text("a broken file")
        expect(self.main).to_contain_text("It fails again and again.")
        expect(self.main).to_contain_text(MARKUP)
        self.assert_sound()

    def test_a_paused_queue(self) -> None:
        self.node("queue/set-flow", queue="<b>index", flow="paused")
        self.open("")
        self.incident("Paused", "<b>index").click()
        expect(self.main).to_contain_text(re.compile(f"It has been paused {SINCE}"))

    def test_a_queue_that_has_vanished_with_its_expired_messages(self) -> None:
        self.node("queue/send", queue="<b>codes", body={"text": "1234"}, ttl_ms=1)
        self.open("")
        expect(self.main.get_by_label("Health")).to_contain_text("work was refused or lost in")
        expect(self.main.get_by_label("Health")).not_to_contain_text("healthy")
        self.incident("Lost", "<b>codes").click()
        expect(self.main).to_contain_text("1 message has expired")

    def test_a_queue_that_nobody_has_consumed_for_days(self) -> None:
        old = {"kind": "old", "queue": "forgotten", "count": 1, "for_ms": 172_800_000, "sentence": "1 message is ready"}
        shown = self.node("cluster/show") | {"findings": [], "problems": [], "troubles": [old]}
        self.page.route("**/v1/cluster/show", lambda route: route.fulfill(json=shown))
        self.open("")
        expect(self.main.get_by_label("Health")).to_contain_text("needs attention: messages are held up in 1 queue")
        expect(self.main.locator(".incidents")).to_contain_text("forgotten")

    def test_a_blocked_subscription(self) -> None:
        self.node("topic/declare", topic="<b>events")
        self.node("queue/set-flow", queue="<b>audit", flow="draining")
        self.open("queues")
        self.rows("Queues").filter(has_text="topic").get_by_role("link").click()
        self.button("Subscribe a queue").click()
        self.dialog.get_by_label("Queue", exact=True).fill("<b>audit")
        self.dialog.get_by_label("Filters").fill("user.#\norder.*\n")
        self.confirm("from now on", "Subscribe")
        self.button("Publish").click()
        self.dialog.get_by_label("Routing key").fill("order.paid")
        self.confirm("gets a copy", "Publish")
        expect(self.rows("Subscriptions")).to_contain_text([re.compile(r"<b>audit.*blocked.*QueueDraining.*order\.\*")])
        self.assert_sound()
        self.open("")
        self.incident("Blocked", "<b>events")
        self.open("topics")
        self.rows("Topics").filter(has_text="blocked").get_by_role("link").click()
        self.button("Unsubscribe: <b>audit").click()
        self.confirm("now 1 message", "Unsubscribe")
        expect(self.main).to_contain_text("No subscriptions")

    def test_a_topic_and_the_queue_that_it_feeds(self) -> None:
        warnings = self.page.locator(".toast.warning")
        self.node("queue/send", queue="sales", body={"text": "early"})
        self.node("topic/declare", topic="sales")
        self.addCleanup(self.node, "queue/delete", queue="ledger")
        self.addCleanup(self.node, "topic/delete", topic="sales")
        self.open("topics/sales")
        expect(self.main).to_contain_text("kept for new subscriptions1")
        self.button("Subscribe a queue").click()
        self.dialog.get_by_label("Queue", exact=True).fill("ledger")
        self.dialog.get_by_label("Filters").fill("paid\norder.>")
        self.confirm("from now on", "Subscribe")
        expect(warnings.last).to_contain_text("another system's syntax")
        self.button("Publish").click()
        self.confirm("gets a copy", "Publish")
        expect(warnings.last).to_contain_text("nobody gets it")
        self.node("topic/declare", topic="sales", refuse_unrouted=True)
        expect(self.main).to_contain_text("no subscriptionis refused")

        self.open("queues/sales")
        self.button("Change the policy").click()
        expect(self.dialog.locator(".field")).to_have_count(5)
        self.dialog.get_by_label("Most messages").fill("100")
        self.confirm("policy of sales", "Save")

        self.node("queue/declare", queue="ledger", policy={"messages_max": 1})
        self.node("topic/publish-batch", topic="sales", messages=[{"routing_key": "paid", "body": {"text": ""}}] * 3)
        self.open("queues/ledger")
        expect(self.rows("Fed by")).to_have_text(re.compile("^sales.*2$"))
        self.assert_sound()
        self.button("Pause").click()
        self.confirm("Pause ledger?", "Pause")
        expect(warnings.last).to_contain_text("go on arriving")
        self.button("Purge").click()
        self.confirm("More messages will still arrive", "Purge")

    def test_buried_jobs_go_back_to_one_source(self) -> None:
        self.node("queue/declare", queue="parked")
        for queue in ["mail", "pay"]:
            self.node("queue/amend", queue=queue, settings={"dead_to": "parked"})
        self.fail_all("mail", ["down"], reject=True)
        self.fail_all("pay", ["down"], delay_ms=600_000)
        self.open("queues/pay?state=retrying")
        self.button("Bury 1 message: down").click()
        self.confirm("Bury 1 retrying message of pay?", "Bury")
        self.open("queues/parked")
        expect(self.rows("Ready messages")).to_have_count(2)
        self.button("Send all back").click()
        self.dialog.get_by_label("Only those that died in").select_option("pay")
        self.confirm("of parked back?", "Send back")
        expect(self.main).to_contain_text("1 message went back.")
        self.node.take("pay")

    def test_a_stuck_lock(self) -> None:
        self.node("lock/acquire", lock="ledger", client="<b>migration", lease_ms=600_000, note=MARKUP)
        waiting = self.wait_for_lock("ledger", "checkout")
        self.open("")
        row = self.incident("Lock", "ledger")
        expect(row).to_contain_text(f"Held by <b>migration ({MARKUP}), with 1 client in line")
        row.click()
        self.button("Force-release").click()
        expect(self.dialog).to_contain_text("<b>migration, with token")
        self.assert_sound()
        self.confirm("takes the lock from <b>migration", "Force-release")
        waiting.join()

    def test_the_charts_have_the_traffic_from_before_the_page_opened(self) -> None:
        self.node("queue/send-batch", queue="burst", messages=[{"body": {"text": "m"}}] * 250)
        for address, title in [("", "Messages"), ("queues/burst", "Traffic")]:
            self.open(address)
            chart = self.main.locator(".card", has=self.page.get_by_role("heading", name=title, exact=True))
            expect(chart.locator(".ticks span").first).to_have_text(re.compile(r"^\d\d+$"))
            expect(chart.locator(".times span").first).to_have_text(re.compile(r"^\d\d:\d\d$"))

    def test_an_hour_is_shown_with_its_marks_and_only_its_end_is_asked_for_again(self) -> None:
        now_ms = int(time.time()) * 1_000
        counts = dict.fromkeys(["sent", "acknowledged", "failed", "queue", "lock"], 0) | {"cache": 20, "found": 15, "missing": 5}
        samples = [counts | {"at_ms": at_ms} for at_ms in range(now_ms - 3_500_000, now_ms, 5_000)]
        events = [{"at_ms": now_ms - 1_200_000, "kind": "election", "node": "node2", "sentence": "node2 leads group 1 in term 7"}]

        def timeline(route: Route) -> None:
            since_ms = (route.request.post_data_json or {})["since_ms"]
            route.fulfill(json={"every_ms": 5_000, "samples": [it for it in samples if it["at_ms"] >= since_ms], "events": events})

        self.page.route("**/v1/cluster/timeline", timeline)
        self.open("cache")
        expect(self.main.locator(".legend div", has_text="%")).to_contain_text("75 %")
        again = self.page.wait_for_event("response", lambda response: response.url.endswith("/timeline"))
        self.assertLess(len(again.json()["samples"]), 10)
        expect(self.main.get_by_role("link", name="1 h")).to_have_attribute("aria-current", "true")
        expect(self.main.locator(".mark")).to_have_text(["", ""])
        self.main.locator(".plot").first.hover()
        expect(self.main.locator(".mark").first).to_contain_text("node2 leads group 1")
        self.assert_sound()
        self.main.get_by_role("link", name="5 min").click()
        self.expect_absent(".mark")
        self.open("")
        expect(self.main.locator(".legend div", has_text="Cache").locator("dd")).to_have_text("4")

    def test_zz_a_node_dies_while_the_page_is_open(self) -> None:
        own = settled(self.page.context.new_page())
        own.page.goto(f"{URLS[2]}/console/#/locks")
        self.open("")
        expect(own.get_by_role("link", name="3 of 3 nodes")).to_be_visible()
        expect(self.main).to_contain_text("All 3 nodes are ready")
        os.kill(PIDS[2], signal.SIGKILL)
        expect(self.main.get_by_label("Health")).to_contain_text("node3 does not answer. Start the node.")
        expect(self.main.get_by_role("row", name=re.compile("^node3"))).to_contain_text("No answer")
        self.assert_accessible()
        self.incident("Node away", "node3").click()
        expect(self.main).to_contain_text(re.compile(f"It has been away {SINCE}"))
        expect(self.rows("Events")).to_contain_text(["does not reach node3"])
        self.assert_sound()
        expect(own.get_by_role("alert")).to_contain_text("node3 does not answer")
        own.get_by_role("link", name="Overview").click()
        expect(own.get_by_role("heading", name="Groups")).to_be_visible()
        expect(own.get_by_role("main")).not_to_contain_text("nodes are ready")
        own.get_by_role("link", name="Locks").click()
        expect(own.page).to_have_title("Locks · Trine")
        own.get_by_role("alert").get_by_role("link", name="node2").click()
        expect(own.get_by_role("link", name="via node2")).to_be_visible()
        expect(own.get_by_role("heading", level=1)).to_have_text("Locks")
