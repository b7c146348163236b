"""Gives a job a history of steps on a real node, and reads what a worker has made of it.

For `vectors.py`, this plays the worker before and after the one under test: `prepare` stores the steps, `give_back` lets the real worker have
the job, and `report`, `added_events` and `changed_steps` show what that has done.
The marks of a step are `handled`, `abandoned`, `ignored` and `early`.
"""

from __future__ import annotations

import asyncio
import json
from functools import partial
from typing import Any

from maps import Maps
from nodes import Cluster, body_of, until

HOUR_MS = 3_600_000
# A step counts as changed if one of these has.
COMPARED = ("state", "value", "job", "handled", "abandoned", "ignored", "early")

Fields = dict[str, Any]
# By kind and name.
Steps = dict[tuple[str, str], Fields]


class Job:
    """Its queue must have no worker and no other ready job during `prepare` and `changed_steps`, which receive it."""

    def __init__(self, nodes: Cluster, queue: str, items_queue: str) -> None:
        self.maps = Maps(nodes, items_queue, self._as_worker)
        self._nodes = nodes
        self._queue = queue
        self._id = 0
        self._receipt = ""
        self._given: Steps = {}
        self._given_offset = 0

    async def prepare(self, arg: Fields, history: Steps, emitted: list[Fields]) -> None:
        """Sends the job, and stores its history. It stays in flight until `give_back`."""
        sent = await self._nodes.do("queue/send", queue=self._queue, body=body_of("play", arg))
        self._id = sent["id"]
        self._receipt = await self._receive(self._queue)
        for number, event in enumerate(emitted):
            events = [{"step": event["step"], "value": {"text": json.dumps(event["value"])}}]
            self._given_offset = (await self._as_worker("emit", events=events, emitted=number))["offset"]
            if "saved" in event:
                await self._as_worker("progress", progress={"json": event["saved"]}, step=event["step"])
        if not history:
            return
        await self._resume()
        for (kind, name), step in history.items():
            await self._store(kind, name, step)
            if step["handled"]:
                await until(partial(self._as_worker, "handle-step", kind=kind, name=name), {"handled": True})
            if step["abandoned"]:
                await self._as_worker("ignore-steps", steps=[{"kind": kind, "name": name}], abandon=True)
        self._given = await self._with_marks(await self._about_job("state"))

    async def give_back(self) -> None:
        await self._as_worker("snooze", delay_ms=0)

    async def report(self) -> Fields:
        """How its last delivery has ended. The field `report` is None while it is ready or running."""
        job = await self._about_job("state")
        match job["state"], job.get("message"):
            case "done", _:
                return {"report": "ack", "result": json.loads(job["result"]["text"])}
            case "dead", message:
                return {"report": "dead", "reason": message["dead"]["note"]}
            case "delayed", {"history": [*_, failure]}:
                return {"report": "nack", "reason": failure["reason"]}
            case "delayed", message:
                return {"report": "snooze", "delay_ms": message["due_in_ms"]}
        return {"report": None}

    async def added_events(self) -> list[Fields]:
        """The events that follow those of its history."""
        events: list[Fields] = []
        after = self._given_offset
        while True:
            page = await self._nodes.do("queue/events", queue=self._queue, id=self._id, after=after)
            if not page["events"]:
                return events
            events += [event | {"value": json.loads(event["value"]["text"])} if "value" in event else event for event in page["events"]]
            after = page["after"]

    async def changed_steps(self) -> Steps:
        """The steps that differ from its history. Only a delivery sees their marks, so this wakes the job, and has to come last."""
        shown = await self._about_job("state")
        await self._about_job("run")
        self._receipt = await self._receive(self._queue)
        changed = {}
        for key, step in (await self._with_marks(shown)).items():
            given = self._given.get(key, {})
            if all(step.get(name) == given.get(name) for name in COMPARED):
                continue
            if "value" in step:
                step["value"] = json.loads(step["value"]["text"])
            changed[key] = step
        return changed

    async def _with_marks(self, shown: Fields) -> Steps:
        """The steps of a job as it was shown, with the marks that they have now."""
        entries = await self._resume()
        steps = {}
        for step in shown.get("steps", []):
            key = step["kind"], step["name"]
            entry = entries[key]
            is_ignored = entry["kind"] == "wait" and entry["state"] == "waiting" and not entry["awaited"]
            marks = {name: entry[name] for name in ("handled", "abandoned", "failures")}
            steps[key] = step | marks | {"ignored": is_ignored, "early": entry.get("early", False)}
        return steps

    async def _resume(self) -> Steps:
        """Reads all pages of its steps."""
        entries: Steps = {}
        start: int | None = 0
        while start is not None:
            page = await self._as_worker("resume-steps", **{"from": start})
            entries |= {(entry["kind"], entry["name"]): entry for entry in page["steps"]}
            start = page.get("next")
        return entries

    async def _store(self, kind: str, name: str, step: Fields) -> None:
        """Makes the requests that bring a step into its state."""
        value = {"text": step.get("text") or json.dumps("x" * step["length"] if "length" in step else step.get("value"))}
        time_ms = HOUR_MS if step["state"] == "waiting" else 0
        match kind, step["state"]:
            case "run", "done":
                await self._as_worker("step", name=name, result=value)
            case "run", "failed":
                reason = step.get("text") or json.dumps({"type": "Error", "message": step["reason"]})
                await self._as_worker("fail-step", name=name, reason=reason, attempts=1)
            case "sleep", "waiting" | "done":
                await self._as_worker("step", name=name, sleep_ms=time_ms)
            case "wait", "waiting" | "timed_out":
                await self._as_worker("step", name=name, wait={"timeout_ms": time_ms})
            case "wait", "done":
                await self._as_worker("step", name=name, wait={})
                await self._about_job("signal", name=name, value=value)
            case "wait", "early":
                await self._about_job("signal", name=name, value=value)
                # Ages count in milliseconds, and the next outcome has to be younger.
                await asyncio.sleep(0.02)
                if step.get("taken"):
                    await self._as_worker("step", name=name, wait={})
            case "call", "waiting":
                await self._call(name)
            case "call", "done":
                await self._nodes.do("queue/ack", **await self._call(name), result={"value": value, "keep_ms": HOUR_MS})
            case "call", "failed":
                await self._nodes.do("queue/nack", **await self._call(name), reject=True, reason=step["reason"])
            case "map", "waiting":
                await self.maps.send(name, step["items"], step.get("sent") or step["items"])
            case "map", "done":
                await self.maps.finish(name, step["outcomes"])
                await until(self._resume, {("call", name): {"state": "done"}})
            case _:
                raise ValueError(f"no history has a {kind} that is {step['state']}")

    async def _call(self, name: str) -> Fields:
        """Returns a delivery of the called job."""
        queue = f"{self._queue}-called"
        await self._as_worker("step", name=name, call={"queue": queue, "body": body_of("echo", 0)})
        return {"queue": queue, "receipt": await self._receive(queue)}

    async def _receive(self, queue: str) -> str:
        received = await self._nodes.do("queue/receive", queue=queue, visibility_ms=HOUR_MS, wait_ms=20_000)
        return str(received["messages"][0]["receipt"])

    async def _as_worker(self, route: str, **request: Any) -> Any:
        return await self._nodes.do(f"queue/{route}", queue=self._queue, receipt=self._receipt, **request)

    async def _about_job(self, route: str, **request: Any) -> Any:
        return await self._nodes.do(f"queue/{route}", queue=self._queue, job={"id": self._id}, **request)
