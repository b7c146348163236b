"""The console on a cluster with the access file of mod.rs."""

from browsing import URLS, Browsing, settled
from nodes import Node
from playwright.sync_api import expect


class Tokens(Browsing):
    node = Node(URLS[0], "token-of-admin")

    def sign_in(self, token: str) -> None:
        self.main.get_by_label("Access token").fill(token)
        self.page.keyboard.press("Enter")

    def test_a_token_that_may_only_look_gets_no_bodies_and_no_buttons(self) -> None:
        job = self.bury("mail", "no such address", "a secret body")
        done = self.node("queue/send", queue="bills", body={"json": {"task": "bill", "args": ["a secret body"]}})["id"]
        self.node("queue/ack", queue="bills", receipt=self.node.take("bills")["receipt"])
        self.node("lock/acquire", lock="ledger", client="migration", lease_ms=600_000)
        self.node("cache/put", key="price", value={"text": "19.90"}, through=True)
        self.open("queues/mail?state=dead")
        self.sign_in("wrong")
        expect(self.main).to_contain_text("The credentials are missing or wrong.")
        self.assert_accessible()
        self.page.on("response", lambda response: self.faults.append(response.url) if response.status == 403 else None)
        self.sign_in("token-of-viewer")
        expect(self.main.get_by_role("link", name="Dead 1")).to_be_visible()
        for address, text in [
            ("queues/mail?state=dead", "queue:take mail"),
            ("queues/mail?state=finished", "viewer may not see these jobs"),
            ("queues/mail?find=secret", "viewer may not see these messages"),
            ("nodes/node2", "viewer may not see events"),
            (f"queues/mail/{job}", "viewer may not see bodies"),
            (f"queues/bills/{done}", "Your permissions do not cover its arguments"),
            ("jobs/bills/bill", "viewer may not see this task"),
            ("workers", "No workers"),
            ("locks", "migration"),
            ("cache/price", "Main memory"),
            ("", "node:metrics"),
        ]:
            self.open(address)
            expect(self.main).to_contain_text(text)
            self.expect_loaded()
            self.expect_absent("button, input[type=checkbox]")
            expect(self.main).not_to_contain_text("a secret body")
        self.open("jobs")
        expect(self.rows("Latest jobs")).to_contain_text(["bills"])
        expect(self.main).not_to_contain_text("a secret body")
        settled(self.page).get_by_role("button", name="Sign out viewer").click()
        expect(self.main.get_by_label("Access token")).to_be_visible()

    def test_running_again_needs_the_permissions_to_send_and_to_take(self) -> None:
        jobs = {queue: self.finish(queue, "greet") for queue in ["sent", "taken", "both"]}
        self.open("jobs")
        self.sign_in("token-of-support")
        for queue, job in jobs.items():
            for address, text, name in [(f"queues/{queue}/{job}", "Attempt 1", "Run again"), (f"jobs?queue={queue}", "1", "Run all again")]:
                self.open(address)
                expect(self.main.locator(".timeline, tbody")).to_contain_text(text)
                if queue == "both":
                    expect(self.button(name)).to_be_visible()
                else:
                    self.expect_absent(f"button:has-text('{name}')")

    def test_a_value_is_not_shown_to_the_next_user(self) -> None:
        self.node("cache/put", key="salary", value={"text": "a secret value"}, through=True)
        self.open("cache/salary")
        self.sign_in("token-of-admin")
        self.button("Read through node1").click()
        expect(self.main).to_contain_text("a secret value")
        settled(self.page).get_by_role("button", name="Sign out admin").click()
        self.sign_in("token-of-viewer")
        expect(self.main).to_contain_text("Main memory")
        expect(self.main).not_to_contain_text("a secret value")

    def test_a_team_sees_and_manages_its_own_queues(self) -> None:
        for queue in ["invoices", "orders"]:
            self.node("queue/send", queue=queue, body={"text": "m"})
        self.open("queues")
        self.sign_in("token-of-billing")
        expect(self.main.locator("tbody tr")).to_have_count(1)
        self.page.reload()
        self.main.get_by_role("link", name="invoices").click()
        self.button("Pause").click()
        self.confirm("Pause invoices?", "Pause")
        self.assertEqual(self.node("queue/show", queue="invoices")["flow"], "paused")
        self.open("locks")
        expect(self.main).to_contain_text("billing may not see locks")
