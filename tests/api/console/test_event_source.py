"""An application's page follows a job with `EventSource`, behind a balancer, on a cluster with one group."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import threading
import unittest
from urllib.parse import urlsplit

from browsing import PATIENCE_MS, PIDS, URLS
from nodes import Node, chromium
from playwright.sync_api import expect, sync_playwright

# As in docs/clients/rest.md, but it does not close the source, so that the node has to stop it.
PAGE = """(id) => {
    const list = document.body.appendChild(document.createElement("ol"));
    window.source = new EventSource(`/v1/queue/events?queue=answers&id=${id}`);
    window.seen = { open: 0, restart: 0, missed: 0, end: 0 };
    for (const kind in seen) source.addEventListener(kind, () => seen[kind]++);
    source.onmessage = ({ data }) => {
        const { step, value } = JSON.parse(data);
        list.append(Object.assign(document.createElement("li"), { title: step, textContent: value }));
    };
    source.addEventListener("restart", ({ data }) => {
        for (const item of [...list.children]) if (item.title === JSON.parse(data).step) item.remove();
    });
    source.addEventListener("end", ({ data }) => (document.title = JSON.parse(data).state));
}"""


class Balancer:
    """Passes each connection on to the first node that accepts it."""

    def __init__(self, urls: list[str]) -> None:
        self.urls = urls
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        self.sockets: list[socket.socket] = []
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, node = self.listener.accept()[0], self.connect()
                self.sockets += [client, node]
                for ends in [(client, node), (node, client)]:
                    threading.Thread(target=self.copy, args=ends, daemon=True).start()

    def connect(self) -> socket.socket:
        for url in self.urls:
            with contextlib.suppress(ConnectionRefusedError):
                return socket.create_connection(("127.0.0.1", urlsplit(url).port))
        raise AssertionError("no node listens")

    def copy(self, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65_536):
                target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def cut(self) -> None:
        for open_socket in list(self.sockets):
            with contextlib.suppress(OSError):
                open_socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.cut()
        for open_socket in [self.listener, *self.sockets]:
            open_socket.close()


class Following(unittest.TestCase):
    def start_worker(self) -> subprocess.Popen[str]:
        command = [sys.executable, "-B", "streamer.py", "answers", *URLS]
        worker = self.enterContext(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        self.addCleanup(worker.kill)
        return worker

    def begin_steps(self, worker: subprocess.Popen[str], *steps: int, order: str = "go") -> None:
        assert worker.stdin and worker.stdout
        for step in steps:
            self.assertEqual(worker.stdout.readline(), f"{step}\n")
            print(order, file=worker.stdin, flush=True)

    def test_each_event_is_shown_once_through_a_killed_worker_a_killed_leader_and_a_reconnect(self) -> None:
        node = Node(URLS[0])
        job = node("queue/send", queue="answers", body={"text": "count"})["id"]
        leader = int(node("cluster/show")["groups"][0]["leader"].removeprefix("node")) - 1
        balancer = Balancer([url for url in URLS if url != URLS[leader]])
        self.addCleanup(balancer.close)
        page = chromium(self.enterContext(sync_playwright())).new_page()
        page.set_default_timeout(PATIENCE_MS)
        page.goto(f"{balancer.url}/healthz")
        page.evaluate(PAGE, job)

        worker = self.start_worker()
        self.begin_steps(worker, 0, 1)
        self.begin_steps(worker, 2, order="crash")
        self.assertEqual(worker.wait(), -signal.SIGKILL)
        worker = self.start_worker()
        self.begin_steps(worker, 2, 3, 4)
        os.kill(PIDS[leader], signal.SIGKILL)
        self.begin_steps(worker, 5, 6)
        expect(page.locator("li[title='part 6']").first).to_be_attached()
        opened = page.evaluate("seen.open")
        balancer.cut()
        self.begin_steps(worker, 7, 8, 9)

        expect(page).to_have_title("done")
        page.wait_for_function("() => source.readyState === EventSource.CLOSED")
        shown = page.evaluate("[...document.querySelectorAll('li')].map((item) => Number(item.textContent))")
        self.assertTrue(shown == list(range(10_000)), f"{len(shown)} events are shown, of which {len(set(shown))} differ")
        self.assertEqual(page.evaluate("seen"), {"open": opened + 1, "restart": 1, "missed": 0, "end": 1})
