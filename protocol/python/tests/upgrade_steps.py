"""Jobs with steps that version 0.3.0 has begun finish after an upgrade of the nodes, with the old workers or with new ones.

    TRINE=/path/to/trine PYTHONPATH=src python3 -m tests.upgrade_steps /path/to/trine-0.3.0

The old package comes from the repository's history. Both packages import this file, so its tasks use only what 0.3.0 has.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import trine
import trine.sync

from .own_nodes import OwnNodes

RELEASE = "df4bc02"
PACKAGE = Path(__file__).resolve().parents[1]
TRIAL_S = 300
# The state in which each way of an order meets the upgrade, and the effects that it has in the end.
WAYS = {
    "waits": ("Delayed", ["charge", "ship"]),
    "calls": ("Delayed", ["charge", "ship"]),
    "step dies": ("Dead", ["charge", "ship"]),
    "call dies": ("Dead", ["charge", "ship"]),
    "catches call": ("Delayed", ["charge", "refund"]),
    "catches step": ("Dead", ["charge", "other carrier", "ship"]),
}


def note(order: str, effect: str) -> None:
    with open(Path(os.environ["TEST_FOLDER"], order), "a") as file:
        print(effect, file=file)


def ship(order: str) -> None:
    os.stat(Path(os.environ["TEST_FOLDER"], f"carrier of {order}"))
    note(order, "ship")


t = trine.sync.connect(deadline=30)


@t.task(name="shipping", queue="shipping", max_deliveries=1)
def shipping(job: trine.sync.Job, order: str, way: str) -> None:
    if way == "calls":
        job.wait("go")
    job.step("ship", ship, order)


@t.task(name="fulfil", queue="orders", keep=3600, max_deliveries=3, back_off=0.1)
def fulfil(job: trine.sync.Job, order: str, way: str) -> None:
    job.step("charge", note, order, "charge")
    if way == "waits":
        job.wait("go")
    if way == "catches step":
        try:
            job.step("quote", int, "no number")
        except ValueError:
            job.step("other", note, order, "other carrier")
    if "call" not in way:
        return job.step("ship", ship, order)
    try:
        shipping.call(job, "ship", order, way)
    except trine.Dead:
        if way != "catches call":
            raise
        job.wait("go")
        job.step("refund", note, order, "refund")


@contextmanager
def worker(package: Path) -> Iterator[None]:
    command = [sys.executable, "-B", "-m", "trine.worker", "tests.upgrade_steps:t", "--log-level", "error"]
    with subprocess.Popen(command, cwd=PACKAGE, env=os.environ | {"PYTHONPATH": str(package)}) as process:
        try:
            yield
        finally:
            process.terminate()


async def begin(t: trine.Trine, batch: str) -> dict[str, int]:
    orders = t.queue("orders")
    jobs = {way: await orders.send({"task": "fulfil", "args": [f"{batch}, {way}", way], "kwargs": {}}) for way in WAYS}
    for way, (state, _) in WAYS.items():
        while True:
            status = await orders.state(jobs[way])
            if status.state == state and (way != "catches call" or status.steps[-1].name == "go"):
                break
            await asyncio.sleep(0.05)
    return {way: sent.id for way, sent in jobs.items()}


async def begin_on_old_nodes() -> None:
    """Runs with the old package, because today's refuses those nodes. Prints the jobs."""
    async with trine.connect(deadline=60) as t:
        while (await t.status()).level < 4:
            await asyncio.sleep(0.1)
        print(json.dumps({batch: await begin(t, batch) for batch in ("new nodes", "both new")}))


async def check_refusal(t: trine.Trine) -> None:
    try:
        await t.queue("orders").send("too early")
    except trine.errors.InvalidArgument as error:
        assert error.reason == "needs_level" and "runs Trine 0.3.0: upgrade the nodes first" in error.message, error
    else:
        raise AssertionError("today's package has sent a job to the old nodes")


async def finish(t: trine.Trine, folder: Path, batch: str, jobs: dict[str, int]) -> None:
    orders, shipping = t.queue("orders"), t.queue("shipping")
    for way, sent in jobs.items():
        order = f"{batch}, {way}"
        state, effects = WAYS[way]
        (folder / f"carrier of {order}").touch()
        for called in [step.job.id for step in (await orders.state(sent)).steps if step.job and way != "catches call"]:
            await (shipping.run_now(called) if state == "Dead" else shipping.signal(called, "go"))
        if way != "calls":
            await (orders.run_now(sent) if state == "Dead" else orders.signal(sent, "go"))
        await orders.result(sent, timeout=None)
        assert (folder / order).read_text().splitlines() == effects, order
    print(f"{batch}: {len(jobs)} jobs have finished")


async def upgrade(folder: Path, nodes: OwnNodes, old_binary: str) -> None:
    new_binary, old_package = os.environ["TRINE"], folder / "old"
    os.environ.update(TRINE=old_binary, TRINE_ENDPOINTS=nodes.endpoints, TEST_FOLDER=str(folder))
    nodes.launch()
    async with trine.connect(deadline=30) as t:
        with worker(old_package):
            command = [sys.executable, "-B", "-m", "tests.upgrade_steps", "begin"]
            environment = os.environ | {"PYTHONPATH": str(old_package)}
            printed = await asyncio.to_thread(lambda: subprocess.check_output(command, cwd=PACKAGE, env=environment, timeout=TRIAL_S))
            jobs = json.loads(printed)
        await check_refusal(t)
        nodes.kill()
        os.environ["TRINE"] = new_binary
        await nodes.start(level=4)
        await asyncio.to_thread(subprocess.check_call, [new_binary, "cluster", "upgrade"])
        with worker(old_package):
            await finish(t, folder, "new nodes", jobs.pop("new nodes"))
            await finish(t, folder, "old workers throughout", await begin(t, "old workers throughout"))
            jobs["begun on new nodes"] = await begin(t, "begun on new nodes")
        with worker(PACKAGE / "src"):
            for batch, begun in jobs.items():
                await finish(t, folder, batch, begun)


def main(old_binary: str) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        subprocess.run(["git", "archive", "-o", folder / "old.zip", f"{RELEASE}:protocol/python/src"], cwd=PACKAGE.parents[1], check=True)
        shutil.unpack_archive(folder / "old.zip", folder / "old")
        nodes = OwnNodes(folder)
        try:
            asyncio.run(asyncio.wait_for(upgrade(folder, nodes, old_binary), TRIAL_S))
        finally:
            nodes.kill()


if __name__ == "__main__":
    if sys.argv[1] == "begin":
        asyncio.run(begin_on_old_nodes())
    else:
        main(sys.argv[1])
