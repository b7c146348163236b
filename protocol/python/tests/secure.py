"""Connections with TLS. Needs the nodes of a `trine up --secure`:

    TRINE=.../trine TRINE_ADDRESSES=127.0.0.1:4101 TRINE_TLS_DIR=trine-data/tls/client.pem PYTHONPATH=src python3 -m unittest tests.secure
"""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import sys
import tempfile
import unittest
import uuid
from pathlib import Path
from unittest.mock import patch

import trine
import trine.sync
from trine import errors

from .cluster import ADDRESSES
from .test_direct import until_direct
from .test_processes import PACKAGE

BINARY, CLIENT = os.environ.get("TRINE", ""), Path(os.environ.get("TRINE_TLS_DIR", "")).resolve()
CA_FILE = CLIENT.with_name("authority.pem")


def cert(*arguments: str | Path) -> None:
    subprocess.run([BINARY, "cert", *arguments], check=True, capture_output=True)


class Direct(unittest.TestCase):
    def test_a_thread_sends_on_a_socket_of_its_own(self) -> None:
        with trine.sync.connect(ADDRESSES) as t:
            until_direct(lambda: t.queue("py-direct").send(bytes(10_000)))


class Secure(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        # Each test says itself how it connects.
        bare = patch.dict(os.environ)
        bare.start()
        self.addCleanup(bare.stop)
        del os.environ["TRINE_TLS_DIR"]

    async def refusal(self, kind: type[errors.TrineError], address: str = ADDRESSES, **settings: str | Path) -> str:
        """Why nobody gets in this way."""
        async with trine.connect(address, deadline=30, **settings) as t:  # type: ignore[arg-type]
            with self.assertRaises(kind) as raised:
                await t.cache.set("greeting", "hello")
        return raised.exception.message

    async def test_a_certificate_of_a_client_opens_the_cluster(self) -> None:
        cert("client", "billing", "--authority", CA_FILE, "--out", self.folder / "billing.pem")
        for path in (CLIENT, self.folder / "billing.pem", self.folder):
            async with trine.connect(ADDRESSES, tls_dir=path) as t:
                key = uuid.uuid4().hex
                await t.cache.set(key, "x" * 300_000)
                self.assertEqual(len(await t.cache.get(key) or b""), 300_000)

    async def test_also_without_await_and_from_the_environment(self) -> None:
        os.environ["TRINE_TLS_DIR"] = str(CLIENT)

        def in_thread() -> bytes | None:
            with trine.sync.connect(ADDRESSES) as s:
                s.cache.set("greeting", "hello")
                return s.cache.get("greeting")

        self.assertEqual(await asyncio.to_thread(in_thread), b"hello")

    async def test_files_as_cert_manager_writes_them(self) -> None:
        shutil.copy(CA_FILE, self.folder / "ca.crt")
        self.assertIn("demands credentials", await self.refusal(errors.Unauthenticated, tls_dir=self.folder))
        shutil.copy(CLIENT, self.folder / "tls.crt")
        shutil.copy(CLIENT, self.folder / "tls.key")
        async with trine.connect(ADDRESSES, tls_dir=self.folder) as t:
            await t.cache.set("greeting", "hello")

    async def test_everybody_else_hears_what_is_wrong(self) -> None:
        self.assertIn("requires TLS", await self.refusal(errors.Unauthenticated))
        self.assertIn("TRINE_TLS_DIR", await self.refusal(errors.Unauthenticated))
        # The CA alone encrypts, and proves nothing.
        self.assertIn("show a certificate", await self.refusal(errors.Unauthenticated, tls_dir=CA_FILE))
        cert("authority", "--out", self.folder / "other.pem")
        cert("client", "billing", "--authority", self.folder / "other.pem", "--out", self.folder / "billing.pem")
        self.assertIn("not signed by a CA in", await self.refusal(errors.Unauthenticated, tls_dir=self.folder / "billing.pem"))
        # The nodes are right, and the client is not.
        with (self.folder / "billing.pem").open("ab") as file:
            file.write(CA_FILE.read_bytes())
        self.assertIn("client billing of cluster main", await self.refusal(errors.Unauthenticated, tls_dir=self.folder / "billing.pem"))

    async def test_a_port_without_tls_is_no_node(self) -> None:
        async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.read(1)
            writer.write(b"what is this?")
            writer.close()

        server = await asyncio.start_server(answer, "127.0.0.1", 0)
        host, port = server.sockets[0].getsockname()
        self.assertIn("no TLS is spoken there", await self.refusal(errors.BadFrame, f"{host}:{port}", tls_dir=CLIENT))
        server.close()

    async def test_a_new_certificate_counts_for_the_next_connection(self) -> None:
        file = self.folder / "client.pem"
        cert("authority", "--out", self.folder / "other.pem")
        cert("client", "billing", "--authority", self.folder / "other.pem", "--out", file)
        t = trine.connect(ADDRESSES, tls_dir=file)
        with self.assertRaises(errors.Unauthenticated):
            await t.status()
        shutil.copy(CLIENT, file)
        await asyncio.sleep(0.1)  # a refusal is repeated for a moment
        await t.status()
        await t.close()
        file.write_text("half a certificate")
        with self.assertLogs("trine.tls", "WARNING"):
            await t.status()
        await t.close()

    async def test_a_wait_that_is_given_up_takes_nothing(self) -> None:
        async with trine.connect(ADDRESSES, tls_dir=CLIENT) as t:
            queue = t.queue(uuid.uuid4().hex)
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(queue.get(wait=30), 0.3)
            await t.caller.settle()
            await queue.send("for somebody else")
            job = await queue.get(wait=10)
            assert job
            self.assertEqual(job.attempt, 1)

    async def test_a_worker_is_told_how_to_connect(self) -> None:
        queue = uuid.uuid4().hex
        environment = os.environ | {"TEST_QUEUE": queue, "PYTHONPATH": f"{PACKAGE / 'src'}{os.pathsep}{PACKAGE}"}
        del environment["TRINE_ADDRESSES"]
        command = [sys.executable, "-B", "-m", "trine.worker", "tests.program:t", "--endpoints", ADDRESSES, "--tls-dir", str(CLIENT)]
        worker = await asyncio.create_subprocess_exec(*command, env=environment, cwd=PACKAGE, stderr=asyncio.subprocess.DEVNULL)
        try:
            async with trine.connect(ADDRESSES, tls_dir=CLIENT) as t:
                await t.queue(queue).send({"task": "tests.program:stuck", "args": [], "kwargs": {}})
                while not await t.cache.get(f"{queue}:begun"):
                    self.assertIsNone(worker.returncode)
                    await asyncio.sleep(0.05)
        finally:
            if worker.returncode is None:
                worker.kill()
            await worker.wait()


if __name__ == "__main__":
    unittest.main()
