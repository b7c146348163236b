"""Runs many concurrent callers in TypeScript and Go under faults, on nodes of the program that TRINE_BIN names, and checks what they record.

Each process sends jobs and runs them, writes keys, reads all keys from its client-side cache, and takes locks. Meanwhile nodes and
processes are killed and frozen, and `proxy.py` cuts links and loses answers. `verdict.py` has the checks.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import random
import signal
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).absolute().parents[1] / "python/src"))

from drivers import Driver, Launcher, build, drivers, run_in_temporary_folder
from nodes import Cluster, cluster, until
from proxy import Proxy, proxy
from verdict import Event, judge, read_history, wrong_sends

LANGUAGES = ["go", "typescript"]
KEYS = 16
QUEUE = "load"
POLICY = {"visibility_ms": 2000, "max_deliveries": 1000, "back_off": {"fixed_ms": 50}}
PLAN = {"queue": QUEUE, "senders": 32, "keys": KEYS, "locks": 3, "pause_ms": 100, "read_pause_ms": 10, "lease_ms": 1000}
# By slot. Half of the processes outlast a failover, and the calls of the others then end as unknown or not done.
DEADLINES_MS = [5000, 5000, 700, 700]
PROCESSES = len(DEADLINES_MS)
FAULT_S = (0.5, 4.0)
CALM_S = 1.5
LOST_ANSWERS = 4


class Load:
    def __init__(self, nodes: Cluster, faults: Proxy, launcher: Launcher, folder: Path, options: argparse.Namespace) -> None:
        self._nodes = nodes
        self._proxy = faults
        self._launcher = launcher
        self._folder = folder
        self._languages: list[str] = options.language or LANGUAGES
        self._random = random.Random(options.seed)
        self._numbers = itertools.count()
        self._gate = folder / "stop"
        self._processes: dict[int, tuple[Driver, asyncio.Future[Any]]] = {}
        self.faults: Counter[str] = Counter()

    async def _start(self, slot: int) -> None:
        """A process that takes over a slot writes the same keys, and asks the same node first."""
        number, language = next(self._numbers), self._languages[slot % len(self._languages)]
        self._nodes.first = self._nodes.hosts[slot % len(self._nodes.hosts)]
        environment = self._nodes.environment() | {"DRIVER_DEADLINE_MS": str(DEADLINES_MS[slot])}
        driver = await self._launcher.start(language, f"{number}-{language}", environment, "client")
        # Two neighbouring slots write the same keys, so that a write which is repeated would undo the other's.
        written_keys = list(range(slot // 2, KEYS, PROCESSES // 2))
        own = {"number": number, "history": str(self._folder / f"{number}.history"), "written_keys": written_keys}
        (hits,) = driver.begin([{"do": "load", "plan": PLAN | own, "gate": str(self._gate)}])
        self._processes[slot] = driver, hits

    async def _let_it_last(self) -> None:
        await asyncio.sleep(self._random.uniform(*FAULT_S))

    async def _inject_node_fault(self, inject: Callable[[str], None], fix: Callable[[str], None]) -> None:
        host = self._random.choice(self._nodes.hosts)
        inject(host)
        await self._let_it_last()
        fix(host)

    async def _kill_process(self, slot: int) -> None:
        driver, answer = self._processes[slot]
        driver.signal(signal.SIGKILL)
        assert await driver.exit_code() == -signal.SIGKILL and not answer.done(), f"the load of {driver.log} has ended by itself"
        await self._start(slot)

    async def _freeze_processes(self, slots: list[int], *, cuts_links: bool = False) -> None:
        for slot in slots:
            self._processes[slot][0].signal(signal.SIGSTOP)
        if cuts_links:
            self._proxy.cut()
        await self._let_it_last()
        for slot in slots:
            self._processes[slot][0].signal(signal.SIGCONT)

    async def _cut_links(self) -> None:
        self._proxy.cut()
        await self._let_it_last()

    async def _lose_answers(self) -> None:
        for kind in ("joined", "put", "ack", "acquire") * LOST_ANSWERS:
            self._proxy.to_lose.append((kind, ""))
            await asyncio.sleep(0.15)

    def _round(self) -> list[tuple[str, Callable[[], Awaitable[None]]]]:
        """Each fault once, in a random order."""
        nodes = self._nodes
        # Neighbouring slots have different languages.
        first = self._random.randrange(PROCESSES - 1)
        faults: dict[str, Callable[[], Awaitable[None]]] = {
            "killed node": partial(self._inject_node_fault, nodes.kill, nodes.start),
            "frozen node": partial(self._inject_node_fault, nodes.freeze, nodes.heal),
            "isolated node": partial(self._inject_node_fault, nodes.isolate, nodes.heal),
            "restarted node": partial(nodes.restart, self._random.choice(nodes.hosts)),
            "killed process": partial(self._kill_process, self._random.randrange(PROCESSES)),
            "frozen processes": partial(self._freeze_processes, [first, first + 1]),
            "frozen and cut off": partial(self._freeze_processes, [first, first + 1], cuts_links=True),
            "cut links": self._cut_links,
            "lost answers": self._lose_answers,
        }
        return self._random.sample(list(faults.items()), len(faults))

    async def run(self, rounds: int) -> list[int]:
        """Returns the hits of each last process."""
        await self._nodes.do("queue/declare", queue=QUEUE, policy=POLICY)
        for slot in range(PROCESSES):
            await self._start(slot)
        for _ in range(rounds):
            for name, fault in self._round():
                await self._nodes.leader()
                await asyncio.sleep(CALM_S)
                print(f"{time.monotonic():.3f} {name}", file=sys.stderr)
                await fault()
                self.faults[name] += 1
        await asyncio.sleep(CALM_S)
        self._gate.touch()
        hits = [await driver.value_of(answer, "load") for driver, answer in self._processes.values()]
        assert all(isinstance(each, int) for each in hits), f"a process has failed: {hits}"
        await until(lambda: self._nodes.do("queue/show", queue=QUEUE), {"ready": 0, "in_flight": 0, "delayed": 0, "dead": 0})
        return hits


async def last_reads(nodes: Cluster) -> list[Event]:
    reads = []
    for key in range(KEYS):
        asked = time.monotonic_ns() // 1000
        entry = (await nodes.do("cache/get", key=f"load-{key}", encoding="json")).get("entry")
        found = {"tag": entry["value"]["json"], "version": entry["version"]} if entry else {"tag": None}
        reads.append({"at": time.monotonic_ns() // 1000, "event": "read", "key": key, "asked": asked, "last": True, **found})
    return reads


async def main(options: argparse.Namespace, folder: Path) -> bool:
    languages = options.language or LANGUAGES
    print(f"seed {options.seed}, in {' and '.join(languages)}", flush=True)
    programs = await build(languages, folder, "fast")
    started = cluster(folder / "nodes", groups=3, is_proxied=True, is_fragile=True)
    async with started as nodes, proxy(nodes) as faults, drivers(programs, folder) as launcher:
        load = Load(nodes, faults, launcher, folder, options)
        hits = await load.run(options.rounds)
        last = await last_reads(nodes)
    events = [event for file in folder.glob("*.history") for event in read_history(file)] + last
    counts = Counter(f"{event['event']} {event.get('outcome', '')}".strip() for event in events)
    print(f"faults: {dict(load.faults)}\nevents: {dict(sorted(counts.items()))}\nhits of the last processes: {hits}")
    violations = wrong_sends(events) + judge(events, nodes.program.with_name("trine-loadgen"), folder)
    violations += [f"the load has no event `{name}`" for name in ("sent done", "ran", "wrote done", "read", "held") if not counts[name]]
    if not any(hits):
        violations.append("no read was a hit")
    print("\n".join(violations) or "no stale read, no lost or doubled send, and no lock with two holders")
    return not violations


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=1, help="each has every fault once, and takes about 40 s")
    parser.add_argument("--seed", type=int, default=random.randrange(2**32), help="chooses the order, the victims and the lengths of the faults")
    parser.add_argument("--language", action="append", choices=LANGUAGES, help="only this language")
    run_in_temporary_folder(partial(main, parser.parse_args()))
