"""Sends and runs jobs across all languages while nodes and workers are killed and frozen, on nodes of the program that TRINE_BIN names.

Each job must end as done, or as dead with its own reason, and must have been stored once. An attempt adds to its job's counter at its start
and at its end, guarded by its delivery. The sums put these writes in order, so a late attempt shows as an old token after a newer one.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import signal
import time
from collections import Counter, defaultdict
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Any

from drivers import BUILDS, Driver, Launcher, build, drivers, run_in_temporary_folder
from nodes import PATIENCE_S, Cluster, body_of, cluster, until

QUEUE = "trial"
POLICY = {"visibility_ms": 3000, "max_deliveries": 100, "back_off": {"fixed_ms": 50}}
CONCURRENCY = 16
SENDS_AT_A_TIME = 8
# The time that a stopping worker gives its jobs.
GRACE_MS = 1000


def is_doomed(number: int) -> bool:
    """One job in twenty rejects itself."""
    return number % 20 == 7


def plan(number: int) -> dict[str, Any]:
    """The argument of a job. Its counter has the queue as its {tag}, so that the delivery can guard the writes."""
    add = {"do": "add", "key": f"{{{QUEUE}}}{number}"}
    acts = [add, {"do": "pause", "ms": 50}, add]
    if is_doomed(number):
        acts.append({"do": "reject", "text": f"order {number} is refused"})
    elif number % 20 == 13:
        acts.append({"do": "fail", "text": "try again", "until": 2})
    return {"label": str(number), "acts": acts}


class Trial:
    def __init__(self, nodes: Cluster, launcher: Launcher, languages: list[str], jobs: int, rounds: int) -> None:
        self._nodes = nodes
        self._launcher = launcher
        self._languages = languages
        self._jobs = jobs
        of_workers = [partial(fault, language) for fault in (self._kill_worker, self._freeze_worker) for language in languages]
        self._faults = [*of_workers, partial(self._kill_leader, languages[0])] * rounds
        self._workers: dict[str, Driver] = {}
        self._language_of: dict[Driver, str] = {}
        self._ids: dict[int, int] = {}

    async def run(self) -> None:
        await self._nodes.do("queue/declare", queue=QUEUE, policy=POLICY)
        for language in self._languages:
            await self._start_worker(language)
        clients = [await self._launcher.start(language, f"{language}-client", self._nodes.environment(), "client") for language in self._languages]
        # Each fault gets its share of the jobs, so that all faults meet running jobs, however fast the machine is.
        for position, fault in enumerate(self._faults):
            share = iter(range(position, self._jobs, len(self._faults)))
            # All senders draw from the one iterator.
            await asyncio.gather(fault(), *(self._send(client, share) for client in clients * SENDS_AT_A_TIME))
        await self._drain()

    async def _send(self, client: Driver, numbers: Iterable[int]) -> None:
        for number in numbers:
            sent = await client.ask("send", queue=QUEUE, task="play", arg=plan(number))
            assert "id" in sent, f"{client.log.stem} cannot send job {number}: {sent}"
            self._ids[number] = sent["id"]

    async def _start_worker(self, language: str) -> None:
        worker = await self._launcher.start(language, f"{language}-worker", self._nodes.environment(), "worker", QUEUE, CONCURRENCY, GRACE_MS)
        self._workers[language] = worker
        self._language_of[worker] = language
        # Single jobs go to the polls that have waited longest. If they come slowly, a worker with short polls never gets one. So now and
        # then there are enough for all workers.
        batch_sizes = itertools.cycle([1] * 9 + [CONCURRENCY * len(self._languages)])

        async def probe() -> bool:
            """Tells whether the worker has begun, so that no fault hits it earlier."""
            job = {"body": body_of("brief", {"label": "probe", "acts": []})}
            await self._nodes.do("queue/send-batch", queue=QUEUE, messages=[job] * next(batch_sizes))
            return bool(worker.events)

        try:
            await until(probe, True)
        except AssertionError as error:
            shown = await self._nodes.do("queue/show", queue=QUEUE)
            raise AssertionError(f"the worker in {language} runs no job of {shown}: {worker.log.read_text()[-4000:]}") from error

    async def _await_next_write(self, language: str) -> Driver:
        """The worker, right after its next write. Without one in a second, other workers have taken the jobs."""
        worker = self._workers[language]
        end = time.monotonic() + 1
        seen = len(worker.events)
        while time.monotonic() < end and all(event["event"] != "added" for event in worker.events[seen:]):
            await asyncio.sleep(0.005)
        return worker

    async def _kill_worker(self, language: str) -> None:
        (await self._await_next_write(language)).signal(signal.SIGKILL)
        await self._start_worker(language)

    async def _freeze_worker(self, language: str) -> None:
        worker = await self._await_next_write(language)
        worker.signal(signal.SIGSTOP)
        # The worker wakes up late: when the others have done its jobs.
        await until(lambda: self._nodes.do("queue/show", queue=QUEUE), {"ready": 0, "in_flight": 0})
        worker.signal(signal.SIGCONT)

    async def _kill_leader(self, language: str) -> None:
        leader = await self._nodes.leader()
        await self._await_next_write(language)
        self._nodes.kill(leader)
        await self._nodes.leader()
        self._nodes.start(leader)

    async def _drain(self) -> None:
        """Waits for an empty queue for as long as it keeps shrinking, and stops the workers."""
        least = self._jobs * 2
        end = 0.0
        while True:
            shown = await self._nodes.do("queue/show", queue=QUEUE)
            if not (left := shown["ready"] + shown["delayed"] + shown["in_flight"]):
                break
            if left < least:
                least = left
                end = time.monotonic() + PATIENCE_S
            assert time.monotonic() < end, f"the queue is stuck: {shown}"
            await asyncio.sleep(0.2)
        for worker in self._workers.values():
            worker.signal(signal.SIGTERM)
        for language, worker in self._workers.items():
            assert await worker.exit_code() == 0, f"the worker in {language} has failed"

    async def check_ends(self) -> None:
        assert len(set(self._ids.values())) == self._jobs, "two jobs have one id"
        jobs = iter(self._ids.items())

        async def check() -> None:
            for number, identity in jobs:
                job = await self._nodes.do("queue/state", queue=QUEUE, job={"id": identity})
                assert job["state"] == ("dead" if is_doomed(number) else "done"), f"job {number}: {job}"
                assert not is_doomed(number) or f"order {number} is refused" in job["message"]["dead"]["note"], f"job {number}: {job}"

        await asyncio.gather(*(check() for _ in range(4)))

    async def check_no_send_is_doubled(self) -> None:
        """A copy of a job would leave one more result, or one more dead message."""
        ended = (await self._nodes.do("queue/show", queue=QUEUE))["dead"]
        after: dict[str, str] = {}
        while True:
            page = await self._nodes.do("cache/list", prefix=f"{{{QUEUE}}}:job:", **after)
            ended += len(page["items"])
            if "next" not in page:
                break
            after = {"after": page["next"]}
        assert ended == self._jobs, f"{ended} jobs have ended, but {self._jobs} were sent"

    def _story(self, label: str) -> list[object]:
        """The events of a job, each with the number and the language of its worker."""
        workers = enumerate(self._language_of.items())
        return [(number, language, event) for number, (worker, language) in workers for event in worker.events if event["label"] == label]

    def check_attempts(self) -> str:
        """Checks that no attempt has written after a newer one, and returns a summary."""
        # The tokens with which each attempt of each job has started.
        tokens: dict[tuple[str, int], set[str]] = defaultdict(set)
        # The sum and the token of each write of a job.
        writes: dict[str, list[tuple[int, int]]] = defaultdict(list)
        ran: Counter[str] = Counter()
        for worker, language in self._language_of.items():
            for event in worker.events:
                if event["event"] == "started" and event["label"] != "probe":
                    tokens[event["label"], event["attempt"]].add(event["token"])
                    ran[language] += 1
                elif event["event"] == "added":
                    writes[event["label"]].append((event["sum"], int(event["token"])))
        assert len(writes) == self._jobs, f"{len(writes)} of {self._jobs} jobs have written"
        assert len(ran) == len(self._languages), f"only some languages have run jobs: {ran}"
        # A delivery that is given back keeps its number. That is no fault, but rare without a drain.
        if uncounted := [label for (label, _), each in tokens.items() if len(each) > 1]:
            print(f"{len(uncounted)} jobs ran twice as the same attempt, such as {self._story(uncounted[0])}")
        cut = 0
        for label, each in writes.items():
            in_order = [token for _, token in sorted(each)]
            assert in_order == sorted(in_order), f"job {label} has a late write: {self._story(label)}"
            # An attempt writes twice, so a token with one write shows that a fault came in between.
            cut += sum(count == 1 for count in Counter(in_order).values())
        assert cut, "no fault has hit a running job"
        dead = sum(map(is_doomed, range(self._jobs)))
        return f"{self._jobs - dead} done, {dead} dead; {len(self._faults)} faults cut {cut} attempts between their writes; attempts: {dict(ran)}"


async def main(options: argparse.Namespace, folder: Path) -> bool:
    languages = sorted(set(options.language or BUILDS))
    assert len(languages) > 1, "the trial needs two languages"
    programs = await build(languages, folder)
    began = time.monotonic()
    async with cluster(folder / "nodes") as nodes, drivers(programs, folder) as launcher:
        trial = Trial(nodes, launcher, languages, options.jobs, options.rounds)
        await trial.run()
        await trial.check_ends()
        await trial.check_no_send_is_doubled()
        print(f"{trial.check_attempts()}; {time.monotonic() - began:.0f} s")
    return True


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=20_000)
    parser.add_argument("--rounds", type=int, default=6, help="each kills the leader, and kills and freezes the worker of each language")
    parser.add_argument("--language", action="append", choices=BUILDS, help="one of the languages, by default all; may be repeated")
    run_in_temporary_folder(partial(main, parser.parse_args()))
