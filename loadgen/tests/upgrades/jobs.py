"""A program that was written against Trine 0.2.0: jobs, schedules, limits, batches and SQS. It must work as it is.

    jobs.py fill  SQS_ADDRESS    leaves some of each, and their ids in jobs.json
    jobs.py check SQS_ADDRESS    finds all of that, and runs the stored tasks

A fixture has what the first left with the package of its release. `program.rs` runs the second.
"""

import asyncio
import dataclasses
import enum
import json
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

import trine

t = trine.connect(deadline=20)
IDS = Path("jobs.json")
YEAR = 365 * 86400
# Nearly the longest time for which a cluster remembers the end of a job.
KEEP = 9 * YEAR
WORDS = ["a", "queue", "and", "a", "lock"]
# A node keeps a value of this size in a file, and small ones in runs.
VALUES = {"atlas": bytes(range(251)) * 1200} | {f"page:{number}": b"%d" % number for number in range(200)}
PARCELS = [f"parcel {number}".encode() for number in range(150)]
LABEL = {"weight": {"DataType": "Number.grams", "StringValue": "250"}, "stamp": {"DataType": "Binary", "BinaryValue": "AAH+"}}


class Speed(enum.Enum):
    EXPRESS = 2


@dataclasses.dataclass
class Home:
    street: str


@dataclasses.dataclass
class Locker:
    street: str


@t.task(queue="post", name="deliver", unique="order:{order}", keep=KEEP)
async def deliver(order: int, to: Home | Locker, speed: Speed) -> str:
    return f"{order} {type(to).__name__} {to.street} {speed.name}"


@t.task(queue="{text}words", name="measure", keep=KEEP)
async def measure(word: str) -> int:
    return len(word)


@t.task(queue="text", name="lengths", keep=KEEP)
async def lengths(job: trine.Job) -> list[int]:
    return await measure.results(job)


def sqs(action: str, body: dict[str, Any]) -> Any:
    request = urllib.request.Request(f"http://{sys.argv[2]}/", json.dumps(body).encode())
    request.add_header("Content-Type", "application/x-amz-json-1.0")
    request.add_header("X-Amz-Target", f"AmazonSQS.{action}")
    with urllib.request.urlopen(request, timeout=30) as answer:
        return json.load(answer)


def address(queue: str) -> dict[str, str]:
    return {"QueueUrl": f"http://{sys.argv[2]}/000000000000/{queue}"}


def send_letter(text: str) -> Any:
    letter = {"MessageBody": text, "MessageGroupId": "ada", "MessageDeduplicationId": text, "MessageAttributes": LABEL}
    return sqs("SendMessage", address("letters.fifo") | letter)


async def fill_package() -> dict[str, Any]:
    async with t:
        await t.schedules.put("new-year", measure.prepare("january"), "0 0 1 1 *", tz="Europe/Lisbon")
        await t.schedules.put("resting", measure.prepare("never"), every=YEAR)
        await t.schedules.pause("resting")
        await t.queue("calls").declare(in_flight_max=2)
        await t.queue("calls").send_many(range(5))
        await t.cache.set_many(VALUES, evictable=True)
        cancelled = await deliver.send(1, Home("Elm Row"), Speed.EXPRESS)
        await deliver.cancel(cancelled)
        return {
            "cancelled": cancelled.id,
            "kept until": time.time() + KEEP - 3600,
            "delayed": (await deliver.options(delay=1000 * YEAR).send(2, Locker("Mill Lane"), Speed.EXPRESS)).id,
            "join": (await lengths.after(map(measure.prepare, WORDS)).send()).id,
            "parcels": [sent.id for sent in await t.queue("parcels").send_many(PARCELS)],
        }


def fill_sqs() -> dict[str, Any]:
    sqs("CreateQueue", {"QueueName": "returned.fifo", "Attributes": {"FifoQueue": "true"}})
    policy = json.dumps({"deadLetterTargetArn": "arn:aws:sqs:us-east-1:000000000000:returned.fifo", "maxReceiveCount": 3})
    attributes = {"FifoQueue": "true", "MessageRetentionPeriod": "86400", "RedrivePolicy": policy}
    sqs("CreateQueue", {"QueueName": "letters.fifo", "Attributes": attributes, "tags": {"office": "north"}})
    return {"letters": [send_letter(text)["SequenceNumber"] for text in ("first", "second")]}


async def check_package(ids: dict[str, Any]) -> None:
    async with t:
        if time.time() < ids["kept until"]:
            assert (await deliver.state(ids["cancelled"])).state == "Cancelled"
        second = await deliver.send(2, Home("elsewhere"), Speed.EXPRESS)
        assert (second.duplicate, second.id) == (True, ids["delayed"]), second
        assert await deliver.run_now(second)
        assert await deliver.result(second) == "2 Locker Mill Lane EXPRESS"
        assert await lengths.result(ids["join"]) == [len(word) for word in WORDS]
        paused = {line.schedule: line.paused for line in await t.schedules.list()}
        assert (paused["new-year"], paused["resting"]) == (False, True), paused
        assert await measure.result(await t.schedules.run("new-year")) == len("january")
        assert len(await t.queue("calls").get_many(5)) == 2
        parcels = await t.queue("parcels").get_many(len(PARCELS))
        assert [(job.id, job.body) for job in parcels] == list(zip(ids["parcels"], PARCELS, strict=True))
        assert await t.cache.get_many(VALUES) == VALUES


def check_sqs(ids: dict[str, Any]) -> None:
    letters = address("letters.fifo")
    attributes = sqs("GetQueueAttributes", letters | {"AttributeNames": ["All"]})["Attributes"]
    assert attributes["MessageRetentionPeriod"] == "86400" and "returned.fifo" in attributes["RedrivePolicy"], attributes
    assert sqs("ListQueueTags", letters) == {"Tags": {"office": "north"}}
    wanted = {"MaxNumberOfMessages": 10, "AttributeNames": ["All"], "MessageAttributeNames": ["All"]}
    got = sqs("ReceiveMessage", letters | wanted)["Messages"]
    assert [(letter["Body"], letter["MessageAttributes"]) for letter in got] == [("first", LABEL), ("second", LABEL)], got
    assert [letter["Attributes"]["SequenceNumber"] for letter in got] == ids["letters"], got
    assert int(send_letter("third")["SequenceNumber"]) > int(ids["letters"][-1])


def check() -> None:
    ids = json.loads(IDS.read_text())
    command = [sys.executable, "-m", "trine.worker", "jobs:t", "--log-level", "warning"]
    with subprocess.Popen(command, cwd=Path(__file__).parent) as worker:
        try:
            asyncio.run(check_package(ids))
        finally:
            worker.terminate()
    check_sqs(ids)


if __name__ == "__main__":
    if sys.argv[1] == "fill":
        IDS.write_text(json.dumps(asyncio.run(fill_package()) | fill_sqs()))
    else:
        check()
