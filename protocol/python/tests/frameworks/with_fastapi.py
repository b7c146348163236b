"""The example `shop.py`, under uvicorn and with its worker."""

from __future__ import annotations

import http.client
import json
import os
import random
import socket
import subprocess
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

from ..cluster import ADDRESSES, needs_nodes

PACKAGE = Path(__file__).resolve().parents[2]


@needs_nodes
class Shop(unittest.TestCase):
    def start(self, *arguments: str, files: tuple[int, ...] = ()) -> None:
        environment = os.environ | {"TRINE_ENDPOINTS": ADDRESSES, "PYTHONPATH": str(PACKAGE / "src")}
        command = [sys.executable, "-B", "-m", *arguments, "--log-level", "warning"]
        process = subprocess.Popen(command, env=environment, cwd=PACKAGE / "examples", pass_fds=files)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)

    def setUp(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.port = listener.getsockname()[1]
            self.start("uvicorn", "shop:app", "--fd", str(listener.fileno()), files=(listener.fileno(),))
        self.start("trine.worker", "shop:t")

    def ask(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)) as connection:
            connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, json.load(response)

    def test_it_sells_no_more_than_its_stock(self) -> None:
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
