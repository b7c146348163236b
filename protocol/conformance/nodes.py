"""Real nodes of the program that TRINE_BIN names.

Each node has a loopback address of its own and the same ports. So clusters run side by side, and a node that restarts finds its ports free.
"""

from __future__ import annotations

import asyncio
import hashlib
import http.client
import itertools
import json
import os
import shutil
import signal
import ssl
import subprocess
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from script import matches

NATIVE = 3101
PEER = 3201
HTTP = 3301
# A proxy listens on the port after the node's.
PROXIED = 1
# Nothing that works takes this long, even on a loaded machine.
PATIENCE_S = float(os.environ.get("SCENARIOS_PATIENCE_S", "120"))
GRANTS = {
    "admin": ["queue:* *", "cache:* *", "lock:* *", "cluster:*"],
    "sender": ["queue:send,look *", "cache:read *"],
    "worker": ["queue:take *", "cache:read,write *"],
}
# The middle of each address comes from the process id, so that two runs on one machine do not meet.
_HOSTS = (f"127.{1 + os.getpid() // 256 % 254}.{os.getpid() % 256}.{last}" for last in itertools.cycle(range(1, 255)))


async def until(ask: Callable[[], Awaitable[Any]], pattern: Any, *, pause_s_max: float = 0.25, patience_s: float = PATIENCE_S) -> Any:
    """Asks until the answer matches, and returns that answer. The pauses grow, so that a long wait leaves the CPU to others."""
    began = time.monotonic()
    while not matches(pattern, answer := await ask()):
        waited_s = time.monotonic() - began
        assert waited_s < patience_s, f"{pattern} is due, but after {patience_s} s there is {answer}"
        await asyncio.sleep(min(0.05 + waited_s / 10, pause_s_max))
    return answer


def body_of(task: str, arg: object) -> dict[str, object]:
    return {"json": {"task": task, "args": [arg], "kwargs": {}}}


def plain_environment() -> dict[str, str]:
    """Ours, without the settings that could point a node or a driver at another cluster."""
    return {name: value for name, value in os.environ.items() if name == "TRINE_THREADS" or not name.startswith("TRINE_")}


class Cluster:
    """The processes of one cluster, the faults that can hit them, and requests that go to them directly, past any proxy."""

    def __init__(self, folder: Path, size: int, groups: int, is_proxied: bool, program: Path | None) -> None:
        self.folder = folder
        self.hosts = list(itertools.islice(_HOSTS, size))
        self.names = {host: f"node{number}" for number, host in enumerate(self.hosts, 1)}
        self.first = self.hosts[0]
        """The node that drivers ask first, and that faults hit."""
        self._port_offset = PROXIED if is_proxied else 0
        self.program = Path(program or shutil.which(os.environ.get("TRINE_BIN", "trine")) or "trine").absolute()
        self._tls: ssl.SSLContext | None = None
        self._headers: dict[str, str] = {}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._down: set[str] = set()
        self._fault_library: Path | None = None
        self._flags = ["--cluster-id", "5ce", "--groups", str(groups), "--memory-mb", "64", "--memory-reserve", "0"]
        for host, name in self.names.items():
            # A native client goes to the address that the members have, so that address is the proxy's.
            self._flags += ["--member", f"{name},{host}:{NATIVE + self._port_offset},{host}:{PEER},{host}:{HTTP}"]

    def demand_grants(self) -> None:
        """Each identity of `GRANTS` has its name as a token."""
        digest = {name: hashlib.sha256(name.encode()).hexdigest() for name in GRANTS}
        identities = [f'[identity.{name}]\ntokens = ["sha256:{digest[name]}"]\nmay = {json.dumps(may)}\n' for name, may in GRANTS.items()]
        (self.folder / "access.toml").write_text('mode = "enforce"\n' + "".join(identities))
        self._flags += ["--access", "access.toml"]
        self._headers["Authorization"] = "Bearer admin"

    def demand_tls(self) -> None:
        """Each identity of `GRANTS` has a certificate."""
        nodes = [["node", name, "--host", host] for host, name in self.names.items()]
        for arguments in [["authority"], *nodes, *(["client", name] for name in GRANTS)]:
            subprocess.run([self.program, "cert", *arguments], cwd=self.folder, check=True, capture_output=True)
        self._flags += ["--tls-peer", "demand", "--tls-client", "demand", "--tls-http", "demand"]
        self._tls = ssl.create_default_context(cafile=self.folder / "admin.pem")
        self._tls.load_cert_chain(self.folder / "admin.pem")

    async def make_fragile(self) -> None:
        """Compiles `faults.c`, which the nodes have to load for `isolate` and `stall`."""
        self._fault_library = self.folder / "faults.so"
        command = ["cc", "-shared", "-fPIC", f"-DPEER_PORT={PEER}", "-o", str(self._fault_library), str(Path(__file__).with_name("faults.c"))]
        await asyncio.to_thread(subprocess.check_call, command)

    def start(self, host: str) -> None:
        name = self.names[host]
        own = ["--node", name, "--data-dir", name, "--listen-client", f"{host}:{NATIVE}"]
        if self._tls:
            own += ["--tls-dir", f"{name}.pem"]
        environment = plain_environment()
        if self._fault_library:
            environment |= {"LD_PRELOAD": str(self._fault_library), "HANG_IF": f"{name}.stalled", "ISOLATE_IF": f"{name}.isolated"}
        with open(self.folder / f"{name}.log", "ab") as log:
            command = [str(self.program), "serve", *own, *self._flags, "--until-stdin-closes"]
            self._processes[host] = subprocess.Popen(command, cwd=self.folder, env=environment, stdin=subprocess.PIPE, stdout=log, stderr=log)
        self._down.discard(host)

    def kill(self, host: str) -> None:
        self._down.add(host)
        with self._processes.pop(host) as process:
            process.kill()

    def freeze(self, host: str) -> None:
        self._down.add(host)
        self._processes[host].send_signal(signal.SIGSTOP)

    def terminate(self, host: str) -> None:
        self._down.add(host)
        self._processes[host].terminate()

    def isolate(self, host: str) -> None:
        """Drops all that passes between the node and its peers. Clients still reach it."""
        assert self._fault_library, "only fragile nodes can be isolated"
        self._down.add(host)
        (self.folder / f"{self.names[host]}.isolated").touch()

    def stall(self, host: str) -> None:
        """Makes the node's disk hang."""
        assert self._fault_library, "only fragile nodes can be stalled"
        self._down.add(host)
        (self.folder / f"{self.names[host]}.stalled").touch()

    def heal(self, host: str) -> None:
        """Ends a freeze or an isolation."""
        self._processes[host].send_signal(signal.SIGCONT)
        (self.folder / f"{self.names[host]}.isolated").unlink(missing_ok=True)
        self._down.discard(host)

    async def restart(self, host: str) -> None:
        """As in a deploy."""
        self.terminate(host)
        with self._processes.pop(host) as process:
            await asyncio.to_thread(process.wait, PATIENCE_S)
        self.start(host)

    def close(self) -> None:
        for host in list(self._processes):
            self.kill(host)

    def environment(self) -> dict[str, str]:
        """How a driver finds the nodes."""
        hosts = sorted(self.hosts, key=lambda host: host != self.first)
        return {
            "TRINE_URLS": ",".join(f"{'https' if self._tls else 'http'}://{host}:{HTTP + self._port_offset}" for host in hosts),
            "TRINE_ENDPOINTS": ",".join(f"{host}:{NATIVE + self._port_offset}" for host in hosts),
        }

    async def leader(self, group: int = 0) -> str:
        """The host of a group's leader, once all groups have one that runs."""
        end = time.monotonic() + PATIENCE_S
        while True:
            running = {name: host for host, name in self.names.items() if host not in self._down}
            leaders = [running.get(line.get("leader")) for line in (await self.ask("cluster/show"))["groups"]]
            if all(leaders):
                return str(leaders[group])
            assert time.monotonic() < end, f"the groups have the leaders {leaders}"
            await asyncio.sleep(0.1)

    async def replicas(self) -> list[set[str]]:
        """The hosts that have a replica of each group."""
        shown = await self.ask("cluster/show")
        hosts = {name: host for host, name in self.names.items()}
        holders: list[set[str]] = [set() for _ in shown["groups"]]
        for node in shown["nodes"]:
            for replica in node["replicas"]:
                if replica["role"] != "outside":
                    holders[replica["group"]].add(hosts[node["node"]])
        return holders

    async def ask(self, route: str, **request: Any) -> Any:
        """The answer of a route of `/v1`, or its refusal. Any other error leads to another try."""
        if route == "queue/send":
            # Another try must not send a second job.
            request.setdefault("dedup_id", uuid.uuid4().hex)
        end = time.monotonic() + PATIENCE_S
        answer = None
        for host in itertools.cycle([host for host in self.hosts if host not in self._down]):
            with suppress(OSError, http.client.HTTPException):
                answer = await asyncio.to_thread(self._post, host, route, request)
                is_success = "outcome" not in answer
                if is_success or answer["outcome"] == "refused":
                    return answer
            assert time.monotonic() < end, f"no node serves {route}: {answer}"
            await asyncio.sleep(0.05)

    async def do(self, route: str, **request: Any) -> Any:
        """Like `ask`, but a refusal fails the run."""
        answer = await self.ask(route, **request)
        assert "outcome" not in answer, f"{route} is refused: {answer}"
        return answer

    def _post(self, host: str, route: str, request: object) -> Any:
        connection = http.client.HTTPSConnection(host, HTTP, context=self._tls) if self._tls else http.client.HTTPConnection(host, HTTP)
        connection.timeout = 40
        try:
            connection.request("POST", f"/v1/{route}", json.dumps(request), self._headers)
            return json.load(connection.getresponse())
        finally:
            connection.close()


@asynccontextmanager
async def cluster(
    folder: Path,
    *,
    size: int = 3,
    groups: int = 1,
    is_proxied: bool = False,
    is_fragile: bool = False,
    access: bool = False,
    tls: bool = False,
    program: Path | None = None,
) -> AsyncIterator[Cluster]:
    folder.mkdir()
    nodes = Cluster(folder, size, groups, is_proxied, program)
    try:
        if is_fragile:
            await nodes.make_fragile()
        if access:
            nodes.demand_grants()
        if tls:
            await asyncio.to_thread(nodes.demand_tls)
        for host in nodes.hosts:
            nodes.start(host)
        nodes.first = await nodes.leader()
        yield nodes
    finally:
        nodes.close()
