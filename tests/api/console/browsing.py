"""A page for each test. A test fails if its page throws, breaks its content security policy or asks another site."""

import contextlib
import os
import threading
import unittest

from axe_playwright_python.sync_playwright import Axe  # type: ignore[import-untyped]
from nodes import Node, Refused, chromium
from playwright.sync_api import Browser, Locator, expect, sync_playwright

URLS = os.environ["TRINE_URLS"].split(",")
MARKUP = "<img src=x onerror=alert(1)>/?#%\"'&amp;"
# A loaded machine is slow, and a test that passes waits no longer than it must.
PATIENCE_MS = 60_000
expect.set_options(timeout=PATIENCE_MS)


class Browsing(unittest.TestCase):
    browser: Browser
    node = Node(URLS[0])

    @classmethod
    def setUpClass(cls) -> None:
        playwright = sync_playwright().start()
        cls.addClassCleanup(playwright.stop)
        cls.browser = chromium(playwright)

    def setUp(self) -> None:
        context = self.browser.new_context(viewport={"width": 1440, "height": 900}, reduced_motion="reduce")
        self.addCleanup(context.close)
        self.page = context.new_page()
        self.page.set_default_timeout(PATIENCE_MS)
        self.main, self.dialog = self.page.get_by_role("main"), self.page.get_by_role("dialog")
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

    def confirm(self, question: str, verb: str) -> None:
        expect(self.dialog).to_contain_text(question)
        self.dialog.get_by_role("button", name=verb, exact=True).click()
        expect(self.dialog).to_be_hidden()

    def bury(self, queue: str, reason: str, text: str = "a body", **more: object) -> int:
        self.node("queue/send", queue=queue, body={"text": text}, **more)
        message = self.node.take(queue, consumer=reason[:40])
        self.node("queue/nack", queue=queue, receipt=message["receipt"], reason=reason, reject=True)
        self.node.leave_traceback(queue, message, f"Traceback of {reason}")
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
        def wait() -> None:
            with contextlib.suppress(Refused, OSError):
                self.node("lock/acquire", lock=lock, client=client, lease_ms=600_000, wait_ms=55_000)

        thread = threading.Thread(target=wait, daemon=True)
        thread.start()
        return thread

    def rows(self, table: str) -> Locator:
        return self.main.get_by_role("group", name=table, exact=True).locator("tbody tr")

    def assert_sound(self) -> None:
        """Users' markup has stayed text, and the view is accessible in both themes and fits a phone."""
        expect(self.page.locator("main img, main b, dialog img, dialog b")).to_have_count(0)
        self.assert_accessible()
        self.page.emulate_media(color_scheme="dark")
        self.page.set_viewport_size({"width": 390, "height": 844})
        self.assert_accessible()
        self.assertLessEqual(self.page.evaluate("document.documentElement.scrollWidth"), 390, self.page.url)
        self.page.set_viewport_size({"width": 1440, "height": 900})
        self.page.emulate_media(color_scheme="light")

    def assert_accessible(self) -> None:
        expect(self.page.get_by_label("Loading")).to_have_count(0)
        found = Axe().run(self.page, options={"resultTypes": ["violations"]}).response["violations"]
        serious = [(it["id"], node["html"], node["failureSummary"]) for it in found for node in it["nodes"] if it["impact"] in ("serious", "critical")]
        self.assertEqual(serious, [], self.page.url)
