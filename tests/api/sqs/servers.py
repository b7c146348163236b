"""Three nodes on loopback that a test may kill, and a light client of SQS. Needs only Python."""

import contextlib
import http.client
import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

Json = dict[str, Any]
T = TypeVar("T")
NODES = (1, 2, 3)
# The ports of node 1, of the families that the testkit reserves with each offset.
CLIENT, PEER, SQS, HTTP = 4101, 4201, 9324, 8000
# A loaded machine is slow, and a test that passes waits no longer than it must.
PATIENCE_S = 120
BROKEN = (OSError, http.client.HTTPException)
# A program behind this ends with the thread that has started it.
TIED = ["setpriv", "--pdeathsig", "KILL"]


def until(what: str, attempt: Callable[[], T | None]) -> T:
    end = time.monotonic() + PATIENCE_S
    while not (result := attempt()):
        assert time.monotonic() < end, f"waited {PATIENCE_S} s for {what}"
        time.sleep(0.05)
    return result


class Connection(http.client.HTTPConnection):
    def begin(self, action: str, **request: object) -> None:
        headers = {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": f"AmazonSQS.{action}"}
        self.request("POST", "/", json.dumps(request).encode(), headers)

    def answer(self) -> tuple[int, Json]:
        response = self.getresponse()
        return response.status, json.load(response)


class Cluster:
    def __init__(self, trine: str, offset: int) -> None:
        self.trine, self.offset = trine, offset
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.peer_ports = {node: self.port(PEER, node) for node in NODES}
        """The port under which the others reach each node."""

    def port(self, family: int, node: int) -> int:
        return family + self.offset + node - 1

    def address(self, family: int, node: int) -> str:
        return f"127.0.0.1:{self.port(family, node)}"

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """After a failure, the data and the logs stay."""
        self.folder, self.id = Path(tempfile.mkdtemp()), os.urandom(8).hex()
        try:
            self.start()
            yield
        except Exception:
            print(f"the nodes' files stay in {self.folder}", flush=True)
            raise
        finally:
            self.kill(*self.processes)
        shutil.rmtree(self.folder)

    def more_flags(self, node: int) -> list[str]:
        """What a subclass adds to the command line of a node."""
        return []

    def start(self) -> None:
        """Starts the nodes that are missing, and waits until all are ready."""
        members = [f"--member=node{it},{self.address(CLIENT, it)},127.0.0.1:{self.peer_ports[it]},{self.address(HTTP, it)}" for it in NODES]
        environment = {name: value for name, value in os.environ.items() if name == "TRINE_THREADS" or not name.startswith("TRINE_")}
        for node in set(NODES) - set(self.processes):
            flags = [f"--node=node{node}", f"--data-dir={self.folder}/node{node}", f"--cluster-id={self.id}", *members]
            flags += [f"--listen-peer={self.address(PEER, node)}", f"--listen-sqs={self.address(SQS, node)}", *self.more_flags(node)]
            with (self.folder / f"node{node}.log").open("a") as log:
                self.processes[node] = subprocess.Popen([*TIED, self.trine, "serve", *flags], stdout=log, stderr=log, env=environment)
        until("all nodes to be ready", lambda: all(self.is_ready(node) for node in NODES))
        assert self.v1("cluster/show")["cluster_id"] == self.id, "another cluster has these ports"

    def kill(self, *nodes: int) -> None:
        for node in nodes:
            self.processes[node].kill()
        for node in nodes:
            self.processes.pop(node).wait()

    def is_ready(self, node: int) -> bool:
        assert self.processes[node].poll() is None, f"node{node} has ended:\n{(self.folder / f'node{node}.log').read_text()[-4_000:]}"
        return self.rest(node, "/readyz") is not None

    def rest(self, node: int, path: str, body: str | None = None) -> str | None:
        """None if the node cannot answer now."""
        with contextlib.suppress(*BROKEN), contextlib.closing(Connection(self.address(HTTP, node), timeout=PATIENCE_S)) as connection:
            connection.request("POST" if body else "GET", path, body)
            response = connection.getresponse()
            text = response.read().decode()
            assert response.status == 200 or response.status >= 500, text
            return text if response.status == 200 else None
        return None

    def v1(self, route: str, asked: int = 1, **request: object) -> Json:
        answer: Json = json.loads(until(route, lambda: self.rest(asked, f"/v1/{route}", json.dumps(request))))
        return answer

    def leader(self, group: int, asked: int = 1) -> int:
        return int(until("a leader", lambda: self.v1("cluster/show", asked)["groups"][group].get("leader")).removeprefix("node"))
