"""Runs the scenarios of `scenarios.txt` with the driver of each language, on nodes of the program that TRINE_BIN names.

The head of that file explains its lines, `script.py` splits them into words, and `Play` performs them. Scenarios run side by side on one
cluster behind `proxy.py`, each with a queue of its own. One that harms nodes starts its own cluster.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import signal
import sys
import time
from collections.abc import Awaitable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).absolute().parents[1] / "python/src"))

from balancers import balancer
from drivers import BUILDS, ROOT, Driver, Launcher, build, drivers, run_in_temporary_folder
from nodes import Cluster, body_of, cluster, until
from proxy import HTTP_ONLY, Proxy, proxy
from script import Line, Scenario, check_contract, matches, read
from trine.placement import Ring
from vectors import all_pass

SIGNALS = {"kill": signal.SIGKILL, "freeze": signal.SIGSTOP, "thaw": signal.SIGCONT, "terminate": signal.SIGTERM}
# The settings for each line `nodes KIND`.
OWN_CLUSTERS: dict[str, dict[str, Any]] = {
    "own": {},
    "wide": {"size": 5, "groups": 5},
    "fragile": {"is_fragile": True},
    "guarded": {"size": 1, "access": True},
    "secure": {"size": 1, "access": True, "tls": True},
}
# These commands of a driver get the scenario's queue by default.
QUEUE_VERBS = ("send", "result", "events", "cancel", "signal")


async def group_apart_from(queue: str, nodes: Cluster) -> tuple[str, tuple[str, ...]]:
    """A name for a queue or a lock of another group, and a majority of that group whose loss leaves the queue its leader."""
    replicas = await nodes.replicas()
    ring = Ring(len(replicas))
    own = ring.group("queue", queue)
    # A job that goes to a worker through a node which is killed may be lost with it.
    nodes.first = await nodes.leader(own)
    # The tag puts a queue and a lock of that name into one group.
    for name in (f"{{{queue}-{number}}}" for number in range(1_000)):
        other = ring.group("queue", name)
        for majority in itertools.combinations(sorted(replicas[other] - {nodes.first}), 2):
            if not replicas[own].issuperset(majority):
                return name, majority
    raise AssertionError(f"no group can lose its majority alone: {replicas}")


class Play:
    """One run of a scenario."""

    def __init__(self, stack: AsyncExitStack, nodes: Cluster, faults: Proxy, launcher: Launcher, variables: dict[str, Any]) -> None:
        self._stack = stack
        self._nodes = nodes
        self._proxy = faults
        self._launcher = launcher
        self._variables = variables
        self._queue: str = variables["q"]
        self._drivers: dict[str, Driver] = {}
        self._balancer_environment: dict[str, str] = {}
        self._majority: tuple[str, ...] = ()

    async def perform(self, text: str) -> None:
        """Performs `[until] ACTION [=> PATTERN] [-> VARIABLE]`, or starts `ACTION & VARIABLE` in the background."""
        line = Line(text, self._variables)
        while line.takes("except") or line.takes("unless"):
            language, _reason = line.word(), line.word()
            if language == self._variables["language"] or not line.words:
                return
        is_repeated = line.takes("until")
        words = list(line.words)
        doing = self._begin(line)
        if line.takes("&"):
            self._variables[line.word()] = task = asyncio.ensure_future(doing)
            self._stack.callback(task.cancel)
            return
        value = await doing
        if line.takes("=>"):
            pattern = line.value(is_pattern=True)
            if is_repeated and not matches(pattern, value):
                value = await until(lambda: self._begin(Line(" ".join(words), self._variables)), pattern)
            assert matches(pattern, value), f"{pattern} is due, but there is {value}"
        else:
            assert not (isinstance(value, dict) and "detail" in value), f"the error is {value}"
        if line.takes("->"):
            self._variables[line.word()] = value
        assert not line.words, f"the line goes on with {line.words}"

    def _begin(self, line: Line) -> Awaitable[Any]:
        """Reads the action of a line: a route, something that a driver does, the start of a driver, or a verb of the runner."""
        first = line.word()
        if "/" in first:
            return self._route(first, line.fields())
        if driver := self._drivers.get(first):
            verb = line.word()
            if verb == "says":
                return driver.says(line.value(is_pattern=True))
            if verb == "exits":
                return driver.exit_code()
            if verb == "logs":
                return asyncio.to_thread(driver.log.read_text, errors="replace")
            if verb == "together":
                return driver.ask_together([self._with_queue(command) for command in line.value()])
            return driver.ask(**self._with_queue({"do": verb, **line.fields()}))
        if first in ("client", "worker"):
            return self._start(first, line.word(), **line.fields())
        if first == "count":
            return self._count(line.value(is_pattern=True))
        return self._runner_verb(first, None if first in ("now", "reads") else line.value())

    def _with_queue(self, command: dict[str, Any]) -> dict[str, Any]:
        return {"queue": self._queue} | command if command["do"] in QUEUE_VERBS else command

    async def _route(self, route: str, request: dict[str, Any]) -> Any:
        """Asks a node directly, after expanding the short forms for the queue, the body and the job."""
        if route.startswith("queue/"):
            request.setdefault("queue", self._queue)
        if "args" in request or "kwargs" in request:
            request["body"] = {"json": {"task": request.pop("task"), "args": request.pop("args", []), "kwargs": request.pop("kwargs", {})}}
        elif "task" in request:
            request["body"] = body_of(request.pop("task"), request.pop("arg"))
        if job := request.get("job"):
            request["job"] = {"id": job["id"]}
            if job.get("partition") is not None:
                request["partition"] = job["partition"]
        return await self._nodes.ask(route, **request)

    async def _start(
        self,
        role: str,
        name: str,
        language: str = "",
        queue: str = "",
        concurrency: int = 4,
        grace_ms: int = 600_000,
        release: int = 1,
        deadline_ms: int = 60_000,
        restart: bool = False,
        token: str = "",
        certificate: str = "",
    ) -> None:
        environment = self._nodes.environment() | self._balancer_environment | {"DRIVER_RELEASE": str(release)}
        environment["DRIVER_DEADLINE_MS"] = str(deadline_ms)
        if token:
            environment["TRINE_TOKEN"] = token
        if certificate:
            environment["TRINE_TLS_DIR"] = str(self._nodes.folder / f"{certificate}.pem")
        arguments = [queue or self._queue, concurrency, grace_ms] if role == "worker" else []
        language = language or self._variables["language"]
        self._drivers[name] = await self._launcher.start(language, name, environment, role, *arguments, restart=restart)

    async def _count(self, pattern: Any) -> int:
        return sum(matches(pattern, event) for driver in self._launcher.started for event in driver.events)

    async def _runner_verb(self, verb: str, what: Any) -> Any:
        match verb, what:
            case "let" | "stage" | "partners", _:
                return what
            case "now", _:
                return time.monotonic()
            case "since", _:
                return round((time.monotonic() - what) * 1000)
            case "await", _:
                return await what
            case "open", _:
                Path(what).touch()
            case "nodes", _:
                started = cluster(Path(self._variables["dir"]) / "nodes", **OWN_CLUSTERS[what])
                self._nodes = await self._stack.enter_async_context(started)
            case "first", "leader" | "follower":
                leader = await self._nodes.leader()
                followers = [host for host in self._nodes.hosts if host != leader]
                self._nodes.first = leader if what == "leader" else followers[0]
            case "behind", "streams" | "http-only":
                prefix = HTTP_ONLY if what == "http-only" else ""
                urls = self._nodes.environment()["TRINE_URLS"].split(",")
                self._balancer_environment["TRINE_URLS"] = ",".join(url + prefix for url in urls)
            case "behind", _:
                self._balancer_environment["TRINE_URLS"] = await self._stack.enter_async_context(balancer(what, self._nodes))
            case "kill" | "freeze" | "terminate" | "isolate" | "stall", "node":
                getattr(self._nodes, verb)(self._nodes.first)
            case "kill" | "start", "cluster":
                for host in self._nodes.hosts:
                    getattr(self._nodes, verb)(host)
            case "apart", _:
                name, self._majority = await group_apart_from(what, self._nodes)
                return name
            case "kill" | "start", "majority":
                for host in self._majority:
                    getattr(self._nodes, verb)(host)
            case "lose", _:
                self._proxy.to_lose.append((what, self._queue))
            case "cut", "reader":
                assert self._proxy.cut(self._queue), "no connection has read a key of this scenario"
            case "reads", _:
                count = self._proxy.reads.get(self._queue, 0)
                self._proxy.reads[self._queue] = 0
                return count
            case "keep", "requests":
                self._proxy.kept.append(self._queue)
            case "shift", "tokens":
                self._proxy.shifted.append(self._queue)
            case "shifted", _:
                return int(what) in self._proxy.tokens
            case _:
                self._drivers[what].signal(SIGNALS[verb])

    def finish(self) -> None:
        spared = [kind for kind, name in self._proxy.to_lose if name == self._queue]
        assert not spared, f"the proxy has seen no request to lose the answer of: {spared}"


async def passes(scenario: Scenario, variables: dict[str, str], programs: Mapping[str, Path], nodes: Cluster, faults: Proxy) -> bool:
    folder = Path(variables["dir"])
    began = time.monotonic()
    location = ""
    partner = f" with {variables['other']}" if scenario.mentions("$other") else ""
    title = f"{variables['language']}{partner}: {scenario.name}"
    folder.mkdir()
    try:
        async with drivers(programs, folder) as launcher, AsyncExitStack() as stack:
            play = Play(stack, nodes, faults, launcher, dict(variables))
            for number, text in scenario.lines:
                location = f"scenarios.txt:{number}: {text}"
                await play.perform(text)
            play.finish()
    except Exception as error:  # noqa: BLE001 - The other scenarios go on.
        print(f"FAILED {title}\n  {location}\n  {type(error).__name__}: {str(error)[:2000]}")
        for driver in launcher.started:
            print(f"  {driver.log}, after the events {driver.events[-5:]}")
            for line in driver.log.read_text(errors="replace").splitlines()[-12:]:
                print(f"    {line[:300]}")
        sys.stdout.flush()
        return False
    print(f"ok     {title} ({time.monotonic() - began:.1f} s)", flush=True)
    return True


def choose_runs(scenarios: list[Scenario], options: argparse.Namespace) -> list[tuple[Scenario, str, str]]:
    """Each run has a scenario, the language under test, and its partner."""
    runs: list[tuple[Scenario, str, str]] = []
    for language in options.language or BUILDS:
        others = options.other or [other for other in BUILDS if other != language]
        # The number of pairs grows with the square of the languages, so the partners take turns from one scenario to the next.
        turns = itertools.cycle(others)
        for scenario in scenarios:
            if not scenario.mentions("$other"):
                partners = [language]
            elif options.other or scenario.mentions("partners all"):
                partners = others
            else:
                partners = [next(turns)]
            is_asked = options.words in scenario.name and scenario.is_long == options.long
            if is_asked and scenario.applies_to(language):
                runs += [(scenario, language, partner) for partner in partners]
    # The file has the slow scenarios first, so that no run is left waiting alone at the end.
    return sorted(runs, key=lambda run: scenarios.index(run[0]))


async def main(options: argparse.Namespace, folder: Path) -> bool:
    written = read(Path(__file__).with_name("scenarios.txt"))
    check_contract(ROOT / "docs/reference/workers.md", written)
    runs = choose_runs([variant for scenario in written for variant in scenario.variants()], options)
    # Each request to a node takes a thread, and that of one scenario may wait for seconds.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(2 * options.jobs))
    programs = await build({language for run in runs for language in run[1:]}, folder)
    slots = asyncio.Semaphore(options.jobs)

    async def run(number: int, scenario: Scenario, language: str, other: str) -> bool:
        variables = {"q": f"q{number:03}", "dir": str(folder / f"q{number:03}"), "language": language, "other": other}
        async with slots:
            return await passes(scenario, variables, programs, nodes, faults)

    async with cluster(folder / "nodes", groups=3, is_proxied=True) as nodes, proxy(nodes) as faults:
        passed = await asyncio.gather(*(run(number, *each) for number, each in enumerate(runs)))
    print(f"{sum(passed)} of {len(passed)} passed")
    # A full run includes the vectors of steps, which then need no builds of their own.
    if not options.words and not options.long:
        passed.append(await all_pass({language: programs[language] for language in options.language or BUILDS}, folder))
    return bool(passed) and all(passed)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("words", nargs="?", default="", help="only the scenarios with this text in their name")
    parser.add_argument("--language", action="append", choices=BUILDS, help="only this language; may be repeated")
    parser.add_argument("--other", action="append", choices=BUILDS, help="its partner in scenarios of two languages; by default they take turns")
    parser.add_argument("--long", action="store_true", help="the long scenarios, in place of the others")
    parser.add_argument("--jobs", type=int, default=6, help="scenarios at a time")
    run_in_temporary_folder(partial(main, parser.parse_args()))
