"""A page for each test. A test fails if its page throws, breaks its content security policy or asks another site."""

import contextlib
import os
import threading
import time
import unittest

from axe_playwright_python.sync_playwright import Axe  # type: ignore[import-untyped]
from nodes import TRIES_MAX, Node, chromium
from playwright.sync_api import Browser, Locator, Page, expect, sync_playwright
from shop import task

URLS = os.environ["TRINE_URLS"].split(",")
PIDS = [int(pid) for pid in os.environ["TRINE_PIDS"].split(",")]
MARKUP = "<img src=x onerror=alert(1)>/?#%\"'&amp;"
# A loaded machine is slow, and a test that passes waits no longer than it must.
PATIENCE_MS = 60_000
expect.set_options(timeout=PATIENCE_MS)
# A selector engine. The console's lib/live.js sets `data-settled`. What is typed into a filter reaches the address after a pause.
SETTLED = """{
    queryAll() {
        const isDrawn = document.body?.dataset.settled === location.hash;
        const isTyping = [...document.querySelectorAll(".filter input")].some((input) => input.value !== input.defaultValue);
        return isDrawn && !isTyping ? [document.body] : [];
    },
}"""


def settled(page: Page) -> Locator:
    """The console's page, but only while it shows the view of its address with all its answers.

    A click returns before the next view is drawn. Playwright waits for a locator that matches nothing, but it would use a match
    in the previous view, and fail at once at two. So a locator has to start here, as `Browsing.main` does.
    """
    return page.locator("settled=")


class Browsing(unittest.TestCase):
    browser: Browser
    node = Node(URLS[0])

    @classmethod
    def setUpClass(cls) -> None:
        playwright = sync_playwright().start()
        cls.addClassCleanup(playwright.stop)
        playwright.selectors.register("settled", f"({SETTLED})")
        cls.browser = chromium(playwright)

    def setUp(self) -> None:
        context = self.browser.new_context(viewport={"width": 1440, "height": 900}, reduced_motion="reduce")
        self.addCleanup(context.close)
        context.set_default_timeout(PATIENCE_MS)
        self.page = context.new_page()
        self.main, self.dialog = settled(self.page).get_by_role("main"), self.page.get_by_role("dialog")
        self.faults: list[str] = []
        self.page.on("pageerror", lambda error: self.faults.append(str(error)))
        self.page.on("console", lambda line: self.faults.append(line.text) if "Content Security Policy" in line.text else None)
        self.page.on("request", lambda request: None if request.url.startswith(tuple(URLS)) else self.faults.append(request.url))

    def tearDown(self) -> None:
        self.assertEqual(self.faults, [])

    def open(self, address: str) -> None:
        self.page.goto(f"{URLS[0]}/console/#/{address}")

    def button(self, name: str) -> Locator:
        return self.main.get_by_role("button", name=name, exact=True)

    def expect_absent(self, selector: str) -> None:
        """Use this instead of `to_have_count(0)` or `to_be_hidden` below `main`, which any view passes until it has settled."""
        expect(self.main.filter(has_not=self.page.locator(selector))).to_be_visible()

    def expect_loaded(self) -> None:
        expect(self.main).to_be_visible()
        expect(self.page.get_by_label("Loading").or_(self.dialog.get_by_label("Counting"))).to_have_count(0)

    def confirm(self, question: str, verb: str) -> None:
        expect(self.dialog).to_contain_text(question)
        self.dialog.get_by_role("button", name=verb, exact=True).click()
        expect(self.dialog).to_be_hidden()

    def finish(self, queue: str, name: str, **more: object) -> int:
        job = self.node("queue/send", queue=queue, **task(name), **more)["id"]
        self.node("queue/ack", queue=queue, receipt=self.node.take(queue)["receipt"])
        return int(job)

    def bury(self, queue: str, reason: str, text: str = "a body", **more: object) -> int:
        self.node("queue/send", queue=queue, body={"text": text}, **more)
        message = self.node.take(queue, consumer=reason[:40])
        self.node("queue/nack", queue=queue, receipt=message["receipt"], reason=reason, traceback=f"Traceback of {reason}", reject=True)
        return int(message["id"])

    def fail_all(self, queue: str, reasons: list[str], **how: object) -> list[int]:
        """Sends a job for each reason, and returns it with that reason."""
        self.node("queue/send-batch", queue=queue, messages=[{"body": {"text": f"job {number}"}} for number in range(len(reasons))])
        ids = []
        for reason in reasons:
            message = self.node.take(queue)
            self.node("queue/nack", queue=queue, receipt=message["receipt"], reason=reason, **how)
            ids.append(int(message["id"]))
        return ids

    def wait_for_lock(self, lock: str, client: str) -> threading.Thread:
        request = {"lock": lock, "client": client, "lease_ms": 600_000, "wait_ms": 55_000, "keep_ms": 10_000}

        def wait() -> None:
            # On a slow machine, the test outlasts one request, or an election ends it.
            with contextlib.suppress(OSError):
                for _ in range(TRIES_MAX):
                    status, answer = self.node.post("lock/acquire", request)
                    # `Deadlock` means that an earlier request was granted.
                    if status == 200 or answer["code"] == "Deadlock":
                        return
                    time.sleep(answer.get("retry_after_ms", 250) / 1_000)

        thread = threading.Thread(target=wait, daemon=True)
        thread.start()
        return thread

    def rows(self, table: str) -> Locator:
        return self.main.get_by_role("group", name=table, exact=True).locator("tbody tr")

    def assert_sound(self) -> None:
        """Users' markup has stayed text, and the view is accessible in both themes and fits a phone."""
        self.expect_loaded()
        expect(self.page.locator("main img, main b, dialog img, dialog b")).to_have_count(0)
        self.assert_accessible()
        self.page.emulate_media(color_scheme="dark")
        self.page.set_viewport_size({"width": 390, "height": 844})
        self.assert_accessible()
        self.assertLessEqual(self.page.evaluate("document.documentElement.scrollWidth"), 390, self.page.url)
        self.page.set_viewport_size({"width": 1440, "height": 900})
        self.page.emulate_media(color_scheme="light")

    def assert_accessible(self) -> None:
        self.expect_loaded()
        found = Axe().run(self.page, options={"resultTypes": ["violations"]}).response["violations"]
        serious = [(it["id"], node["html"], node["failureSummary"]) for it in found for node in it["nodes"] if it["impact"] in ("serious", "critical")]
        self.assertEqual(serious, [], self.page.url)
