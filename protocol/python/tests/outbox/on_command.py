"""`trine-worker --outbox`, as a process."""

from __future__ import annotations

import asyncio
import os
import re
import socket
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

import trine.outbox
from trine.worker.metrics import FAMILIES, PREFIX

from .base import PATIENCE_S, WithDatabase, postgres, until

PAGE = Path(__file__).resolve().parents[4] / "docs/reference/outbox.md"


class Command(WithDatabase):
    def start(self, *arguments: str, **environment: str) -> subprocess.Popen[bytes]:
        self.log = Path(self.enterContext(tempfile.TemporaryDirectory()), "log")
        with self.log.open("wb") as log:
            command = [sys.executable, "-B", "-m", "trine.worker", "--metrics", "127.0.0.1:0", *arguments]
            process = subprocess.Popen(command, env=os.environ | environment, stderr=log)
        self.addCleanup(process.wait)
        self.addCleanup(process.terminate)
        return process

    def metric(self, name: str) -> float:
        """0 while there is none."""
        if not (port := re.search(r"serving metrics .*port=(\d+)", self.log.read_text())):
            return 0
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:{port[1]}/metrics") as answer:
            found = re.search(rf"^trine_worker_outbox_{name} (.*)", answer.read().decode(), re.MULTILINE)
        return float(found[1]) if found else 0

    async def test_a_worker_relays_and_runs_the_job(self) -> None:
        worker = self.start("tests.outbox.program:t", TRINE_OUTBOX=self.url.replace("://", "+asyncpg://"))
        await self.task.options(via=self.db).send("x")
        self.assertTrue(await self.t.queue("ran").get(wait=PATIENCE_S), self.log.read_text())
        await until(lambda: self.metric("sent_total") == self.metric("leader") == 1)
        worker.terminate()
        self.assertEqual(await asyncio.to_thread(worker.wait), 0)
        self.assertNotIn("ERROR", self.log.read_text())

    async def test_the_age_is_measured_while_trine_is_down(self) -> None:
        self.db.execute("INSERT INTO trine_outbox (queue, body, created_at) VALUES ('q', '', now() - interval '1 hour')")
        # A port that is taken, and on which nothing listens.
        closed = self.enterContext(socket.socket())
        closed.bind(("127.0.0.1", 0))
        self.start("tests.outbox.program:t", "--outbox", self.url, "--endpoints", f"127.0.0.1:{closed.getsockname()[1]}")
        await until(lambda: self.metric("oldest_seconds") >= 3600)
        self.assertEqual((self.metric("up"), self.metric("leader")), (1, 0))

    async def test_a_relay_without_a_program_waits_for_its_table_and_logs_no_password(self) -> None:
        self.db.execute("DROP TABLE trine_outbox")
        self.start("--outbox", postgres().url(self.database, "test:hunter2"), "--log-level", "debug")
        await until(lambda: "there is no table trine_outbox" in self.log.read_text())
        self.assertEqual(self.metric("up"), 0)
        self.db.execute(trine.outbox.SCHEMA)
        await self.task.options(via=self.db).send("x")
        await until(lambda: not self.rows())
        self.assertEqual(await self.finish(), ["x"])
        self.assertNotIn("hunter2", self.log.read_text())

    async def test_a_wrong_address_is_not_shown(self) -> None:
        for address in (postgres().url(user="test:a%hunter2"), "postgresql://test:a@hunter2@/postgres", "password=a hunter2"):
            self.assertEqual(await asyncio.to_thread(self.start("--outbox", address).wait, PATIENCE_S), 1)
            self.assertIn("the outbox is a URL such as", self.log.read_text())
            self.assertNotIn("hunter2", self.log.read_text())

    def test_the_alerts_use_metrics_that_exist(self) -> None:
        used = set(re.findall(rf"{PREFIX}(\w+)", (PAGE.parents[2] / "grafana/outbox_alerts.yml").read_text(encoding="utf-8")))
        self.assertTrue(used)
        self.assertLessEqual(used, FAMILIES.keys())

    async def test_the_page_is_true(self) -> None:
        page = PAGE.read_text(encoding="utf-8")
        schema, insert, grant, prefix, release = re.findall(r"^```sql\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
        self.assertEqual(schema, trine.outbox.SCHEMA)
        self.assertEqual(prefix, trine.outbox.prefix_sql("shop.") + ";\n")
        self.db.execute(prefix)
        self.db.execute("CREATE TABLE orders (id serial, item text); CREATE ROLE relay LOGIN")
        guide = (PAGE.parents[1] / "guides/outbox.md").read_text(encoding="utf-8")
        example = re.findall(r"^```python\n(.*?)^```", guide, re.MULTILINE | re.DOTALL)[0]
        await asyncio.to_thread(exec, example.replace("postgresql:///shop", self.url), {"__name__": "shop"})
        for sql in (insert, grant, release):
            self.db.execute(sql)
        self.start("--outbox", postgres().url(self.database, "relay"))
        await until(lambda: not self.rows())
        self.assertEqual(await self.finish("mail"), [1, 7])
