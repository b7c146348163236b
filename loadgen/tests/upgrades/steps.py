"""A program that was written against Trine 0.3.0: jobs with steps, which call other jobs. It must work as it is.

    steps.py fill     leaves jobs that are half done in every way, their ids in steps.json, and their effects in effects/
    steps.py check    finishes those jobs, and finds each effect exactly once

A fixture has what the first left with the package of its release. `program.rs` runs the second.
"""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import trine
import trine.sync

IDS = Path("steps.json")
# The worker runs in another folder.
EFFECTS = Path(os.environ.setdefault("EFFECTS", str(Path("effects").resolve())))
# The state in which each way of an order meets the upgrade, and the effects that it has in the end.
WAYS = {
    "waits": ("Delayed", ["charge", "ship"]),
    "calls": ("Delayed", ["charge", "ship"]),
    "step dies": ("Dead", ["charge", "ship"]),
    "call dies": ("Dead", ["charge", "ship"]),
    "catches call": ("Delayed", ["charge", "refund"]),
    "catches step": ("Dead", ["charge", "other carrier", "ship"]),
}

t = trine.sync.connect(deadline=30)


def note(way: str, effect: str) -> None:
    with open(EFFECTS / way, "a") as file:
        print(effect, file=file)


def ship(way: str) -> None:
    os.stat(EFFECTS / f"carrier of {way}")
    note(way, "ship")


@t.task(name="shipping", queue="shipping", max_deliveries=1)
def shipping(job: trine.sync.Job, way: str) -> None:
    if way == "calls":
        job.wait("go")
    job.step("ship", ship, way)


@t.task(name="fulfil", queue="orders", keep=3600, max_deliveries=3, back_off=0.1)
def fulfil(job: trine.sync.Job, way: str) -> None:
    job.step("charge", note, way, "charge")
    if way == "waits":
        job.wait("go")
    if way == "catches step":
        try:
            job.step("quote", int, "no number")
        except ValueError:
            job.step("other", note, way, "other carrier")
    if "call" not in way:
        return job.step("ship", ship, way)
    try:
        shipping.call(job, "ship", way)
    except trine.Dead:
        if way != "catches call":
            raise
        job.wait("go")
        job.step("refund", note, way, "refund")


async def fill() -> None:
    EFFECTS.mkdir()
    async with trine.connect(deadline=30) as client:
        orders = client.queue("orders")
        ids = {way: (await orders.send({"task": "fulfil", "args": [way], "kwargs": {}})).id for way in WAYS}
        for way, (state, _) in WAYS.items():
            while True:
                status = await orders.state(ids[way])
                if status.state == state and (way != "catches call" or status.steps[-1].name == "go"):
                    break
                await asyncio.sleep(0.05)
    IDS.write_text(json.dumps(ids))


async def check() -> None:
    async with trine.connect(deadline=30) as client:
        orders, shipments = client.queue("orders"), client.queue("shipping")
        ids = json.loads(IDS.read_text())
        for way, job_id in ids.items():
            state, _ = WAYS[way]
            status = await orders.state(job_id)
            # A job that has called another below feature level 5 runs now and then, to look for the result.
            assert (status.state == "Dead") == (state == "Dead"), (way, status)
            (EFFECTS / f"carrier of {way}").touch()
            for called in [step.job.id for step in status.steps if step.job and way != "catches call"]:
                await (shipments.run_now(called) if state == "Dead" else shipments.signal(called, "go"))
            if way != "calls":
                await (orders.run_now(job_id) if state == "Dead" else orders.signal(job_id, "go"))
        # Such a job may take a minute until it looks again, so all are set going before any is awaited.
        for way, job_id in ids.items():
            _, effects = WAYS[way]
            await orders.result(job_id, timeout=None)
            assert (EFFECTS / way).read_text().splitlines() == effects, way


def main(verb: str) -> None:
    command = [sys.executable, "-m", "trine.worker", "steps:t", "--log-level", "error"]
    with subprocess.Popen(command, cwd=Path(__file__).parent) as worker:
        try:
            asyncio.run(asyncio.wait_for(fill() if verb == "fill" else check(), 120))
        finally:
            worker.terminate()


if __name__ == "__main__":
    main(sys.argv[1])
