"""The page of a job that is large and long: its stream, its progress and its large values."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from browsing import MARKUP, Browsing
from nodes import Json
from playwright.sync_api import Locator, Request, Route, expect
from shop import task


def events(step: str, *values: object) -> list[Json]:
    return [{"step": step, "value": {"json": value}} for value in values]


def waits_at_end(request: Request) -> bool:
    asked = request.post_data_json or {}
    return request.url.endswith("/v1/queue/events") and asked["after"] == 2_000 and asked["wait_ms"] > 0


class Streams(Browsing):
    def deliver(self, queue: str) -> partial[Json]:
        return partial(self.node, queue=queue, receipt=self.node.take(queue, visibility_ms=600_000)["receipt"])

    def stream(self) -> Locator:
        return self.main.get_by_role("group", name="Stream").get_by_role("listitem")

    def test_a_stream_is_live_drops_a_step_that_runs_again_and_goes_on_after_a_retry(self) -> None:
        job = self.node("queue/send", queue="agents", **task("answer"))["id"]
        ask = self.deliver("agents")
        self.open(f"queues/agents/{job}")
        self.expect_absent("role=group[name='Stream']")
        ask("queue/emit", events=events(MARKUP, "<b>plan"))
        ask("queue/step", name=MARKUP, result={"json": 1})
        ask("queue/emit", events=events("write", "first try"))
        ask("queue/progress", progress={"json": {"turn": 2}})
        expect(self.stream()).to_have_text([f'{MARKUP}1"<b>plan"', 'write2"first try"'])
        expect(self.main.locator("h2")).to_contain_text(["Progress", "Stream", "Timeline", "Steps"])
        expect(self.main.get_by_role("list", name="Timeline").get_by_role("listitem")).to_have_text([re.compile("^Attempt 1")])
        ask("queue/nack", reject=True)
        expect(self.main).to_contain_text("2 events · ended")
        self.button("Retry").click()
        ask = self.deliver("agents")
        ask("queue/emit", events=events("write", "second try"))
        expect(self.stream()).to_have_text([re.compile("plan"), re.compile("^write3It runs again"), '4"second try"'])
        self.assert_sound()
        ask("queue/ack")
        expect(self.main).to_contain_text("4 events · ended")

    def test_a_long_stream_shows_its_end_and_is_no_longer_read_when_its_page_is_left(self) -> None:
        job = self.node("queue/send", queue="tokens", body={"text": "a story"})["id"]
        ask = self.deliver("tokens")
        for start in range(1, 2_000, 250):
            ask("queue/emit", events=events("write", *range(start, start + 250)))
        # The last long poll gets no answer and has no time limit, so only leaving the page can end it.
        held: list[Route] = []
        self.page.route("**/v1/queue/events", lambda route: held.append(route) if waits_at_end(route.request) else route.continue_())
        self.page.add_init_script("const later = setTimeout; setTimeout = (run, ms) => ms >= 15_000 || later(run, ms)")
        with self.page.expect_request(waits_at_end):
            self.open(f"queues/tokens/{job}")
        expect(self.main).to_contain_text("the newest of 2,000 events · live")
        expect(self.stream()).to_have_count(200)
        expect(self.stream().last).to_be_in_viewport()
        with self.page.expect_event("requestfailed", waits_at_end):
            self.open("queues")
        self.assertEqual(len(held), 1)
        held[0].abort()

    def test_events_that_are_no_longer_stored_are_counted(self) -> None:
        job = self.node("queue/send", queue="logs", body={"text": "a build"})["id"]
        kept = {"offset": 1_201, "step": "", "value": {"text": "7"}, "restart": False}
        page = {"events": [kept], "missed": 1_200, "after": 1_201, "ended": True, "state": "done"}
        self.page.route("**/v1/queue/events", lambda route: route.fulfill(json=page))
        self.open(f"queues/logs/{job}")
        expect(self.stream()).to_have_text(["1,200No longer stored: 1,200 events.", "Before any step1,2017"])

    def test_earlier_steps_are_counted_and_a_large_value_is_fetched_when_it_is_unfolded(self) -> None:
        job = self.node("queue/send", queue="crawls", body={"text": "a site"})["id"]
        step = partial(self.deliver("crawls"), "queue/step")
        with ThreadPoolExecutor(16) as threads:
            list(threads.map(lambda number: step(name=f"page {number}", result={"json": number}), range(1_000)))
        for number in range(3):
            step(name=f"large {number}", result={"text": json.dumps(MARKUP + "x" * 1_000_000)})
        self.open(f"queues/crawls/{job}")
        expect(self.main).to_contain_text("This list leaves out 3 earlier steps.")
        with self.page.expect_request("**/v1/queue/step-value"):
            self.main.get_by_text("Show its value (976.6 KiB)").first.click()
        expect(self.main.get_by_role("list", name="Steps").locator("pre")).to_contain_text("<img src=x")
        self.assert_sound()
