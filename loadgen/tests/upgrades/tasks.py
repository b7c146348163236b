"""A program that was written against Trine 0.1.1: the Python package, its worker, and REST under /v1. It must work as it is.

    tasks.py fill  HTTP_ADDRESS    leaves tasks, a result, headers and cached values, and their ids in tasks.json
    tasks.py check HTTP_ADDRESS    finds all of that, runs the stored tasks, and uses the package once more

A fixture has what the first left with the package of its release. `program.rs` runs the second.
"""

import asyncio
import dataclasses
import datetime
import decimal
import json
import subprocess
import sys
import urllib.error
import urllib.request
import uuid
from pathlib import Path
from typing import Any

import trine
import trine.sync

t = trine.connect(deadline=20)
IDS = Path("tasks.json")
WHEN = datetime.datetime(2026, 12, 26, 9, 30, tzinfo=datetime.UTC)
YEARS = 9 * 365 * 86400


@dataclasses.dataclass
class Line:
    price: decimal.Decimal
    tags: tuple[str, ...]


@t.task(queue="py-bill", name="bill", keep=YEARS)
async def bill(order: uuid.UUID, lines: list[Line], when: datetime.datetime, blob: bytes = b"") -> str:
    return f"{order.int} {sum(line.price for line in lines)} {lines[0].tags} {when.isoformat()} {blob.hex()}"


@t.task(queue="py-export", name="export", keep=YEARS)
async def export(job: trine.Job, pages: int) -> int:
    return pages - await job.bookmark(0)


@t.cached("py-profile:{user}")
async def profile(user: int) -> dict[str, str]:
    return {"made by": sys.argv[1]}


def post(route: str, body: object, status: int = 200) -> Any:
    request = urllib.request.Request(f"http://{sys.argv[2]}/v1/{route}", json.dumps(body).encode())
    try:
        with urllib.request.urlopen(request, timeout=30) as answer:
            got, text = answer.status, answer.read()
    except urllib.error.HTTPError as error:
        got, text = error.code, error.read()
    assert got == status, (route, got, text)
    return json.loads(text)


async def fill() -> None:
    async with t:
        billed = await bill.send(uuid.UUID(int=7), [Line(decimal.Decimal("1.10"), ("é", "b"))], WHEN, b"\xff\0")
        exported = await export.send(40)
        await t.queue("py-done").send("done before")
        job = await t.queue("py-done").get()
        await job.ack(result={"rows": 3}, keep=0)
        await profile(7)
    mail = {"body": {"json": {"to": "ada"}}, "headers": {"lang": "en", "n": "é"}, "priority": 4, "key": "k", "tenant": "eu"}
    post("queue/send", {"queue": "v1-mail", **mail})
    post("cache/put", {"key": "v1-bytes", "value": {"base64": "/wA="}, "content_type": "image/png"})
    IDS.write_text(json.dumps({"bill": billed.id, "export": exported.id, "done": job.id}))


async def check_package() -> None:
    ids = json.loads(IDS.read_text())
    async with t:
        assert await bill.result(ids["bill"]) == "7 1.10 ('é', 'b') 2026-12-26T09:30:00+00:00 ff00"
        assert await export.result(ids["export"]) == 40
        assert await t.queue("py-done").result(ids["done"]) == {"rows": 3}
        assert await profile(7) == {"made by": "fill"}
        assert await export.result(await export.options(priority=3, key="k").send(5)) == 5
        async with t.lock("{py}lock", wait=5) as lock:
            version = await t.cache.set("{py}total", 100, if_token=lock)
        try:
            await t.cache.set("{py}total", 101, if_token=lock)
            raise AssertionError("a late write was taken")
        except trine.TrineError:
            pass
        await t.cache.set("{py}total", 102, only_if=version)
        assert await t.near.get("{py}total") == b"102"
        await t.queue("{py}in").send({"order": 18}, headers={"a": "b"})
        job = await t.queue("{py}in").get()
        assert (job.json(), job.headers["a"], job.attempt) == ({"order": 18}, "b", 1)
        await job.hand_off("{py}out", "next", write=trine.Add("{py}count"))
        assert await t.queue("{py}out").size() == 1


def check_rest() -> None:
    [message] = post("queue/receive", {"queue": "v1-mail", "encoding": "json"})["messages"]
    assert (message["body"], message["headers"], message["priority"]) == ({"json": {"to": "ada"}}, {"lang": "en", "n": "é"}, 4), message
    assert post("cache/get", {"key": "v1-bytes"})["entry"]["value"] == {"base64": "/wA="}
    delivery = {"queue": "v1-mail", "receipt": message["receipt"]}
    post("transact", {"steps": {"ack": delivery, "cache": {"put": {"key": "{v1-mail}result", "value": {"text": "done"}}}}})
    assert post("cache/delete", {"key": "{v1-mail}result", "if_delivery": delivery}, 409)["code"] == "StaleReceipt"
    token = post("lock/acquire", {"lock": "v1-gpu", "client": "ada", "lease_ms": 60000, "permits": {"count": 3, "of": 4}})["token"]
    post("lock/release", {"lock": "v1-gpu", "client": "ada", "token": token})


def check() -> None:
    command = [sys.executable, "-m", "trine.worker", "tasks:t", "--log-level", "warning", "--concurrency", "2"]
    with subprocess.Popen(command, cwd=Path(__file__).parent) as worker:
        try:
            asyncio.run(check_package())
        finally:
            worker.terminate()
    assert trine.sync.connect().cache.get("{py}count") == b"1"
    check_rest()


if __name__ == "__main__":
    if sys.argv[1] == "fill":
        asyncio.run(fill())
    else:
        check()
