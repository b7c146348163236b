"""Runs the vectors of `steps.txt` with the driver of each language, on a node of the program that TRINE_BIN names.

The runner plays the earlier worker of each job, and stores its history. Then the driver gets all jobs, and what they have become shows its
requests. That works for both protocols, and needs no model of the node.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import signal
import time
from dataclasses import dataclass, field
from functools import partial
from itertools import zip_longest
from pathlib import Path
from typing import Any

from drivers import BUILDS, DEFAULT, build, drivers, run_in_temporary_folder
from histories import HOUR_MS, Fields, Job, Steps
from nodes import Cluster, cluster, until
from script import Line, Scenario, matches, read

PAYMENT = {"id": 2**53 + 1, "rate": 0.9856906946328695, "cards": [{"brand": "visa"}]}
OLDER = {**PAYMENT, "debug": "removed", "cards": [{"brand": "visa", "expires": 2030}]}
VARIABLES = {"hour": HOUR_MS, "payment": PAYMENT, "older": OLDER}
POLICY = {"max_deliveries": 3, "back_off": {"fixed_ms": HOUR_MS}, "visibility_ms": HOUR_MS}
NO_MARKS = {"handled": False, "abandoned": False, "ignored": False, "early": False}
# Some workers store these steps to check their own replays.
PRIVATE_PREFIX = "trine:after:"


@dataclass
class Vector:
    """A job with `acts`, the `given` steps and the `emitted` events. The other fields say what a worker has to do with it."""

    name: str
    acts: list[Fields] = field(default_factory=list)
    given: Steps = field(default_factory=dict)
    emitted: list[Fields] = field(default_factory=list)
    runs: list[str] = field(default_factory=list)
    stores: Steps = field(default_factory=dict)
    emits: list[Fields] = field(default_factory=list)
    sends: Fields = field(default_factory=lambda: {"items": 0})
    report: Fields = field(default_factory=dict)


def parse(written: Scenario) -> Vector:
    vector = Vector(written.name)
    for number, text in written.lines:
        line = Line(text, VARIABLES)
        match verb := line.word():
            case "task":
                while line.words:
                    vector.acts += complete([line.value()])
            case "given" | "stores":
                kind, name, state = line.word(), line.word(), line.word()
                steps = vector.given if verb == "given" else vector.stores
                for step in repeated({"name": name, "state": state, **NO_MARKS, **line.fields()}):
                    steps[kind, step["name"]] = step
            case "emitted":
                vector.emitted.append(line.fields())
            case "emits":
                vector.emits += repeated({"restart": False, **line.fields()})
            case "sends":
                vector.sends = {"detached": False, **line.fields()}
            case "runs":
                vector.runs = sorted(line.words)
                line.words = []
            case "reports":
                vector.report = {"report": line.word(), **line.fields()}
            case "except":
                continue
        assert not line.words, f"steps.txt:{number}: the line goes on with {line.words}"
    assert vector.acts and vector.report, f"'{vector.name}' needs a task and a report"
    return vector


def repeated(part: Any) -> list[Any]:
    """The copies for which a part with `times` stands."""
    if not isinstance(part, dict) or "times" not in part:
        return [part]
    copy = {name: inner for name, inner in part.items() if name != "times"}
    return [copy | {"name": f"{copy['name']}{number}"} if "name" in copy else copy for number in range(1, part["times"] + 1)]


def complete(part: Any) -> Any:
    """Turns the short forms in an act into what the drivers take."""
    if isinstance(part, list):
        return [complete(copy) for item in part for copy in repeated(item)]
    if not isinstance(part, dict):
        return part
    additions: dict[str, Fields] = {"run": {"do": "step"}, "call": {"queue": "unserved", "task": "echo", "arg": 0}}
    return {name: complete(inner) for name, inner in part.items()} | additions.get(part.get("do", ""), {})


def with_maps(part: Any, queue: str) -> Any:
    """Gives each `map` among the acts its queue, and the numbers from 0 as its items."""
    if isinstance(part, list):
        return [with_maps(item, queue) for item in part]
    if not isinstance(part, dict):
        return part
    if part.get("do") == "map":
        named = {name: inner for name, inner in part.items() if name != "items"}
        return named | {"queue": queue, "task": "echo", "args": list(range(part["items"]))}
    return {name: with_maps(inner, queue) for name, inner in part.items()}


async def has_reported(vector: Vector, job: Job) -> bool:
    report = (await job.report())["report"]
    # A job snoozes for a moment while the cluster gives up a job that it has called.
    gives_up_a_call = any(kind == "call" and step["handled"] for (kind, _), step in vector.stores.items())
    return report is not None and not (report == "snooze" and gives_up_a_call)


async def differences(vector: Vector, job: Job, events: list[Fields]) -> list[str]:
    """What the worker has done otherwise than the vector says. A job that is acknowledged has no steps left to compare."""
    report = await job.report()
    runs = sorted(event["name"] for event in events if matches({"event": "step", "label": vector.name}, event))
    emits = await job.added_events()
    stored = {} if report["report"] == "ack" else await job.changed_steps()
    compared: list[tuple[str, object, object]] = [("runs", vector.runs, runs), ("reports", vector.report, report)]
    compared.append(("sends", vector.sends, await job.maps.ready_items()))
    # Only the first event that differs is shown.
    differing = [(f"emits as event {number}", due, seen) for number, (due, seen) in enumerate(zip_longest(vector.emits, emits), 1) if not matches(due, seen)]
    compared += differing[:1]
    for kind, name in sorted({*vector.stores, *stored}):
        if not name.startswith(PRIVATE_PREFIX):
            compared.append((f"stores {kind} {name}", vector.stores.get((kind, name)), stored.get((kind, name))))
    return [f"{what}: {due} is due, but there is {json.dumps(seen):.2000}" for what, due, seen in compared if not matches(due, seen)]


async def passes(language: str, program: Path, written: list[Scenario], nodes: Cluster) -> bool:
    began = time.monotonic()
    queue = f"steps-{language}"
    vectors = [parse(vector) for vector in written if vector.applies_to(language)]
    await nodes.do("queue/declare", queue=queue, policy=POLICY)
    jobs = [Job(nodes, queue, f"{queue}-items-{number}") for number in range(len(vectors))]
    for vector, job in zip(vectors, jobs):
        await job.prepare({"label": vector.name, "acts": with_maps(vector.acts, job.maps.queue)}, vector.given, vector.emitted)
    for job in jobs:
        await job.give_back()

    async with drivers({language: program}, program.parent) as launcher:
        worker = await launcher.start(language, "new", nodes.environment(), "worker", queue, DEFAULT, DEFAULT)
        for vector, job in zip(vectors, jobs):
            await worker.says({"event": "started", "label": vector.name})
            await until(partial(has_reported, vector, job), True)
        worker.signal(signal.SIGTERM)
        assert await worker.exit_code() == 0, f"{worker.log} tells why the worker has failed"

    passed = 0
    for vector, job in zip(vectors, jobs):
        if found := await differences(vector, job, worker.events):
            print(f"FAILED {language}: {vector.name}", *found, sep="\n  ")
        else:
            passed += 1
    print(f"{language}: {passed} of {len(vectors)} vectors passed ({time.monotonic() - began:.1f} s)", flush=True)
    return passed == len(vectors)


async def all_pass(programs: dict[str, Path], folder: Path, words: str = "") -> bool:
    variants = [variant for vector in read(Path(__file__).with_name("steps.txt")) for variant in vector.variants()]
    chosen = [variant for variant in variants if words in variant.name]
    assert chosen, f"no vector has '{words}' in its name"
    async with cluster(folder / "node-of-vectors", size=1) as nodes:
        return all(await asyncio.gather(*(passes(language, program, chosen, nodes) for language, program in programs.items())))


async def main(options: argparse.Namespace, folder: Path) -> bool:
    return await all_pass(await build(options.language or BUILDS, folder), folder, options.words)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("words", nargs="?", default="", help="only the vectors with this text in their name")
    parser.add_argument("--language", action="append", choices=BUILDS, help="only this language; may be repeated")
    run_in_temporary_folder(partial(main, parser.parse_args()))
