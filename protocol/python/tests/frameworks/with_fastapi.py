"""The examples, under uvicorn and with their workers."""

from __future__ import annotations

import http.client
import json
import os
import random
import socket
import subprocess
import sys
import threading
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import trine.sync

from ..cluster import ADDRESSES, needs_nodes
from ..outbox.postgres import Postgres

PACKAGE = Path(__file__).resolve().parents[2]


class Example(unittest.TestCase):
    variables: dict[str, str] | None = None

    def environment(self) -> dict[str, str]:
        return os.environ | {"TRINE_ENDPOINTS": ADDRESSES, "PYTHONPATH": str(PACKAGE / "src"), **(self.variables or {})}

    def start(self, *arguments: str, files: tuple[int, ...] = ()) -> None:
        command = [sys.executable, "-B", "-m", *arguments, "--log-level", "warning"]
        process = subprocess.Popen(command, env=self.environment(), cwd=PACKAGE / "examples", pass_fds=files)
        self.addCleanup(process.wait)
        self.addCleanup(process.terminate)

    def serve(self, module: str, *, workers: int = 1) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.port = listener.getsockname()[1]
            self.start("uvicorn", f"{module}:app", "--fd", str(listener.fileno()), files=(listener.fileno(),))
        for _ in range(workers):
            self.start("trine.worker", f"{module}:t", "--grace", "0")

    def ask(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)) as connection:
            connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, json.load(response)


@needs_nodes
class Shop(Example):
    def test_it_sells_no_more_than_its_stock(self) -> None:
        self.serve("shop")
        item = random.randrange(10**12)
        path = f"/items/{item}"
        self.assertEqual(self.ask("GET", path)[0], 404)
        self.assertEqual(self.ask("PUT", path, {"cents": 250, "stock": 7})[0], 200)
        with ThreadPoolExecutor(6) as pool:
            orders = list(pool.map(lambda _: self.ask("POST", f"{path}/orders?count=2"), range(6)))
        self.assertEqual(sorted(status for status, _ in orders), [202] * 3 + [409] * 3)
        self.assertEqual(self.ask("GET", path), (200, {"cents": 250, "stock": 1}))
        invoices = [self.ask("GET", f"/invoices/{body['invoice']}") for status, body in orders if status == 202]
        self.assertEqual(invoices, [(200, f"2 of item {item}: 500 cents")] * 3)


@needs_nodes
class Accounts(Example):
    def setUp(self) -> None:
        self.ann, self.bob = random.sample(range(10**12), 2)
        # What the provider of mail and the ledger have accepted, and the statuses that a text is answered with before that.
        self.mails: list[tuple[str, str]] = []
        self.entries: dict[str, int] = {}
        self.refusals = {"flaky": [500, 500], "limited": [429] * 6}
        test = self

        class Provider(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                status = test.refusals[body["text"]].pop() if test.refusals.get(body.get("text")) else 200
                if self.path == "/ledger":
                    test.entries[body["key"]] = body["cents"]
                elif status == 200:
                    test.mails.append((body["to"], body["text"]))
                self.send_response_only(status)
                self.send_header("Retry-After", "0.05")
                self.end_headers()

        self.addCleanup((postgres := Postgres("fsync=off")).close)
        provider = ThreadingHTTPServer(("127.0.0.1", 0), Provider)
        threading.Thread(target=provider.serve_forever).start()
        for cleanup in (provider.server_close, provider.shutdown):
            self.addCleanup(cleanup)
        url, database = f"http://127.0.0.1:{provider.server_port}", postgres.url()
        self.variables = {"ACCOUNTS_DB": database, "TRINE_OUTBOX": database, "MAIL_URL": url, "LEDGER_URL": f"{url}/ledger", "no_proxy": "*"}
        subprocess.run([sys.executable, "-B", "accounts.py"], env=self.environment(), cwd=PACKAGE / "examples", check=True)
        self.t = trine.sync.connect(ADDRESSES)
        self.addCleanup(self.t.close)
        self.addCleanup(self.t.schedules.remove, "accounts:remind", queue="nightly")
        self.serve("accounts", workers=2)

    def until(self, condition: Callable[[], object]) -> None:
        end = time.monotonic() + 60
        while not condition():
            self.assertLess(time.monotonic(), end, "it did not happen within 60 s")
            time.sleep(0.02)

    def test_it_does_all_that_it_says(self) -> None:
        # One start of three processes serves all parts.
        for part in (self.check_profile_and_payments, self.check_mail, self.check_nightly_job, self.check_export, self.check_bonus):
            with self.subTest(part.__name__):
                part()

    def check_profile_and_payments(self) -> None:
        ann = f"/customers/{self.ann}"
        self.assertEqual(self.ask("GET", ann)[0], 404)
        self.ask("PUT", ann, {"email": "ann", "owes": 700})
        self.ask("PUT", f"/customers/{self.bob}", {"email": "bob", "owes": 0})
        self.assertEqual(self.ask("GET", ann), (200, {"email": "ann", "owes": 700}))
        self.assertIsNotNone(self.t.cache.get(f"profile:{self.ann}"))
        with ThreadPoolExecutor(6) as pool:
            statuses = sorted(pool.map(lambda _: self.ask("POST", f"{ann}/payments?cents=200")[0], range(6)))
        self.assertEqual((statuses, self.ask("GET", ann)[1]["owes"]), ([200] * 3 + [409] * 3, 100))
        self.until(lambda: list(self.entries.values()) == [200] * 3)

    def check_bonus(self) -> None:
        self.entries.clear()
        self.ask("POST", f"/customers/{self.ann}/bonus")
        self.until(lambda: any("5%" in text for _, text in self.mails))
        self.ask("POST", f"/customers/{self.ann}/payments?cents=100")
        bonuses, key = self.t.queue("bonuses"), f"bonus:{self.ann}"
        self.until(lambda: "hold back" in [step.name for step in bonuses.state(key).steps])
        self.until(lambda: bonuses.state(key).state == "Delayed")
        bonuses.run_now(key)
        self.until(lambda: list(self.entries.values()) == [100, -5])

    def check_mail(self) -> None:
        # The provider refuses the second mail more often than a mail has attempts.
        for text in ("flaky", "limited"):
            self.ask("POST", f"/customers/{self.bob}/mails?text={text}")
        self.until(lambda: len(self.mails) == 2)
        self.assertEqual((sorted(self.mails), self.refusals), ([("bob", "flaky"), ("bob", "limited")], {"flaky": [], "limited": []}))
        self.mails.clear()
        self.t.queue("mail").pause()
        for customer in [self.ann] * 11 + [self.bob]:
            self.ask("POST", f"/customers/{customer}/mails?text=news")
        begun = time.monotonic()
        self.t.queue("mail").resume()
        self.until(lambda: len(self.mails) == 12)
        self.assertGreater(time.monotonic() - begun, 1.9, "no second has more than five of one customer")
        self.assertNotEqual(self.mails[-1][0], "bob", "one customer holds up no other")

    def check_nightly_job(self) -> None:
        self.mails.clear()
        self.until(lambda: self.t.schedules.list("accounts:remind"))
        shown = self.t.schedules.show("accounts:remind")
        self.assertIn(time.gmtime(shown.upcoming_ms[0] // 1000)[3:5], [(1, 0), (2, 0)], "three o'clock in Berlin")
        self.t.schedules.run("accounts:remind")
        self.until(lambda: self.mails)
        self.assertEqual(set(self.mails), {("ann", "You owe 100 cents")})

    def check_export(self) -> None:
        path = f"/customers/{self.ann}/export"
        job = self.ask("POST", f"{path}?pages=100000")[1]["job"]
        self.assertEqual(self.ask("POST", path), (202, {"job": job, "duplicate": True}))
        self.until(lambda: self.ask("GET", f"/exports/{job}")[1]["pages"] > 0)
        self.assertEqual(self.ask("GET", f"/exports/{job}")[1]["state"], "Running")
        self.assertEqual([self.ask("DELETE", path)[1] for _ in range(2)], [True, False])
        self.assertEqual((self.ask("GET", f"/exports/{job}")[1]["state"], self.ask("GET", f"/exports/{job}/file")[0]), ("Cancelled", 410))
        job = self.ask("POST", f"{path}?pages=3")[1]["job"]
        self.assertEqual(self.ask("GET", f"/exports/{job}/file"), (200, f"3 pages for customer {self.ann}"))
        self.assertEqual(self.ask("GET", f"/exports/{job}")[1]["state"], "Done")
