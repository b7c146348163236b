"""`trine.testing` refuses what a cluster refuses: both get the same requests, and have to answer with the same error codes."""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import unittest
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

import trine
import trine.call
import trine.testing
from trine import errors, wire
from trine.jobs.batches import errors_of
from trine.testing.checks import accepted
from trine.testing.known import KNOWN

from .cluster import ADDRESSES, REDIS_SERVER, OnMemory, OnNodes, needs_nodes

SEEDS = int(os.environ.get("TRINE_SEEDS", "8"))
STEPS = 150
# Nothing with this span ends while a test runs.
LONG_MS = 3_600_000
NEVER_ISSUED = 2**62
# The memory has no fair shares, so a history has one tenant.
TENANT = "ann"

Path = tuple[Any, ...]


async def outcome(t: trine.Trine, request: Any) -> tuple[object, Any]:
    """The name of the error, or the codes of the parts that were refused; and the answer."""
    try:
        answer = await t.call(request)
    except (trine.TrineError, TypeError, OverflowError) as error:
        return type(error).__name__, None
    parts = [part["Err"].code if "Err" in part else 0 for part in getattr(answer, "results", ())]
    refused = getattr(getattr(answer, "acked", None), "refused", None) or getattr(answer, "refused", ())
    if refused and isinstance(refused[0], wire.RefusedMessages):
        return [(index, error.code) for index, error in errors_of(refused).items()], answer
    return parts + [tuple(part) for part in refused], answer


def samples(tag: str) -> list[Any]:
    """A good request of each kind that the cluster in memory answers, with every optional part."""
    q, k, lock, receipt = f"{tag}q", f"{tag}k", f"{tag}l", wire.Receipt(1, 1)
    if_token, of_queue = wire.IfToken(lock, 1), wire.QueueReceipt(q, receipt)
    options = wire.EnqueueOptions(1, "key", "tenant", 1, 1, 1, "dedup", 1, {"Exponential": (1, 1, 1)})
    put, release, renew = wire.Put(k, b"v", content_type="t"), wire.Release(lock, "c", 1, b"left", [f"{tag}m"]), wire.Renew(lock, "c", 1, 1)
    weights, small = [wire.TenantWeight("tenant", 1)], wire.Enqueue(q, b"m")
    header, keyed = wire.Header("name", ""), wire.EnqueueOptions(1, "key", "tenant", 1)
    numbers = "MaxDeliveries VisibilityMs MessagesMax BytesMax AgeMsMax DedupWindowMs AgeingMs KeyInFlightMax InFlightMax DeadMsMax Burst"
    settings: list[wire.Setting] = [{case: 1} for case in numbers.split()]
    settings += [{"Rate": wire.Rate(1, 1000)}, {"Weight": weights[0]}, {"Weights": weights}, {"BackOff": {"Fixed": (1,)}}, {"Fair": True}]
    return [
        wire.Submit(small, [header], of_queue, wire.Unique("u", True, 1), 1),
        wire.Submit(small, join=wire.Join(1, "Count", "Count", 1), member=wire.Member(q, NEVER_ISSUED, 0)),
        wire.ShowJob(q, {"Unique": "u"}, 1),
        wire.CancelJob(q, {"Unique": "u"}),
        wire.RunJob(q, {"Id": NEVER_ISSUED}),
        wire.ListMembers(q, NEVER_ISSUED),
        wire.Amend(q, settings),
        wire.Snooze(q, receipt, 1),
        wire.Hold(q, "Key", "key", 1),
        wire.DeleteQueue(q),
        wire.PutSchedule(q, "s", wire.Schedule(wire.Timing(every_ms=LONG_MS), b"m", [header], keyed, 1, source="s")),
        wire.PutScheduleWithin(wire.PutSchedule(q, "s", wire.Schedule(wire.Timing(every_ms=LONG_MS), b"m")), wire.ScheduleWindow(2, 3, 1)),
        wire.ChangeSchedule(q, "s", "Pause"),
        wire.ShowSchedule(q, "s"),
        wire.ListSchedules(0, "s", q, "s", q),
        wire.Enqueue(q, b"m", None, options),
        wire.Enqueue(q, b"m", if_token, wire.EnqueueOptions(back_off={"Fixed": (1,)})),
        wire.Dequeue(q, consumer="c"),
        wire.Ack(q, {"Receipt": receipt}, if_token),
        wire.Extend(q, receipt),
        wire.Nack(q, receipt, 1, "reason"),
        wire.AckMany(q, [receipt]),
        wire.EnqueueBatch(q, [wire.BatchMessage(b"m", [header], keyed, wire.BatchJob(wire.Unique("u", True, 1), 1))]),
        wire.AckBatch(q, [receipt]),
        wire.AckAndDequeue(wire.AckBatch(q, [receipt]), wire.Dequeue(q)),
        wire.GiveBack(q, [receipt]),
        wire.Declare(q, wire.Policy(back_off={"Linear": (1, 1)}, weights=weights)),
        wire.Undeclare(q),
        wire.SetFlow(q, "Open"),
        wire.Purge(q, "Dead"),
        wire.Redrive(q, wire.RedriveFilter("Rejected", "key", "tenant", [1])),
        wire.Peek(q, "Dead"),
        wire.ShowQueue(q),
        wire.ExplainQueue(q, {"Consumer": "c"}),
        wire.HandOff(of_queue, small, {"Renew": renew}),
        wire.Transact(of_queue, None, small, [wire.Header("name", "")], {"Release": release}, wire.Fence(lock, 1), {"Add": wire.Add(k, 1)}),
        wire.Acquire(lock, "c", 1, {"Permits": (1, 2)}, 0, [f"{tag}m"], note=b"n"),
        release,
        renew,
        wire.Inspect(lock),
        wire.ForceRelease(lock),
        wire.Observe(lock, NEVER_ISSUED),
        wire.FenceFor(lock, 1, 1),
        wire.Unfence(lock, 1),
        wire.UnfencePrefix(0, lock),
        wire.ListFences(0, lock, lock),
        wire.Get(k),
        put,
        wire.Delete(k, {"Version": wire.Version(1, 1)}, False, if_token),
        wire.Add(k, 1),
        wire.AddExpiring(k, 1, 1, if_token),
        wire.GetOrFill(k, 1),
        wire.MultiGet([k]),
        wire.MultiPut([wire.Put(k, b"v", if_token=if_token)]),
        wire.WriteKeys([{"Put": put}, {"Delete": wire.Delete(f"{tag}other")}], False, True),
        wire.WriteKey({"Put": wire.Put(k, b"v")}, True, True),
        wire.ListKeys(0, k, k),
        wire.DeletePrefix(k),
    ]


# The number of groups belongs to a cluster; the memory has no reentries and no sessions; `seen=0` waits; only nodes read cron; a fence takes any issued token.
NOT_COMPARED = {("group",), ("reenter",), ("through_session",), ("seen",), ("fence", "token"), ("definition", "timing", "cron")}
NOT_COMPARED |= {("put", "definition", "timing", "cron")}


def parts(value: Any, path: Path = ()) -> Iterator[tuple[Path, Any]]:
    """The numbers, texts and lists in a request, as far as the memory knows them."""
    if isinstance(value, list) or not isinstance(value, (tuple, dict)):
        yield path, value
    if isinstance(value, (tuple, list, dict)):
        steps = value.items() if isinstance(value, dict) else zip(getattr(value, "_fields", itertools.count()), value)
        for step, part in itertools.islice(steps, KNOWN.get(type(value).__name__)):
            yield from parts(part, (*path, step))


def replaced(value: Any, path: Path, new: Any) -> Any:
    if not path:
        return new
    step, rest = path[0], path[1:]
    if isinstance(value, dict):
        return {step: replaced(value[step], rest, new)}
    if isinstance(step, str):
        return value._replace(**{step: replaced(getattr(value, step), rest, new)})
    return [replaced(part, rest, new) if index == step else part for index, part in enumerate(value)]


def sized(value: Any, size: int) -> Any:
    """A number, or a text or a list of that length. A text has characters of two bytes, and the elements of a list differ."""
    if isinstance(value, int):
        return size
    if isinstance(value, bytes):
        return b"x" * size
    if isinstance(value, str):
        return value[:size] if size <= len(value) else value + "é" * ((size - len(value)) // 2) + "x" * ((size - len(value)) % 2)
    first = value[0]
    if isinstance(first, (wire.Header, wire.TenantWeight, wire.Put)):
        return [replaced(first, (first._fields[0],), f"{first[0]}{number}") for number in range(size)]
    return [f"{first}{number}" if isinstance(first, str) else first for number in range(size)]


def highest_accepted(make: Callable[[int], Any], low: int, high: int) -> int:
    """The limit of the cluster in memory. If it has none where a real cluster has one, the real cluster refuses this size."""
    while low < high:
        middle = min((low + high + 1) // 2, 2 * low + 1)
        try:
            accepted(make(middle))
            low = middle
        except trine.TrineError:
            high = middle - 1
    return low


def edges(request: Any, path: Path, value: Any) -> list[Callable[[Any], Any]]:
    """Makers of values for one part of a request: empty, at its limit, beyond it, and of another type."""
    if value is None or isinstance(value, bool):
        return [lambda _: 1.5]
    start, most = (value, 2**64 - 1) if isinstance(value, int) else (len(value), 600 if isinstance(value, list) else wire.ENQUEUE_BATCH_BYTES_MAX + 1)
    if path[-1] in ("flow", "state", "overflow", "expired", "only_if", "on_dead", "on_cancelled", "change", "catch_up") or value == "Key" or value == "Rejected":
        return [str.lower]
    limit = highest_accepted(lambda size: replaced(request, path, sized(value, size)), start, most)
    sizes = {0, limit, min(limit + 1, most), *([-1] if isinstance(value, int) else [])}
    wrong: list[Callable[[Any], Any]] = [] if isinstance(value, str) else [lambda _: 1.5]
    return [lambda own, size=size: sized(own, size) for size in sorted(sizes)] + wrong


class Player:
    """Draws requests on a few names. Two players with one seed draw the same ones, each with the receipts and tokens of its own cluster."""

    def __init__(self, tag: str, seed: int) -> None:
        self.tag, self.random = tag, random.Random(seed)
        self.receipts = [wire.QueueReceipt(f"{tag}a", wire.Receipt(NEVER_ISSUED, NEVER_ISSUED))]
        self.grants = [(f"{tag}l", "ann", NEVER_ISSUED)]
        self.jobs = [(f"{tag}a", NEVER_ISSUED)]
        self.joins = self.jobs.copy()

    def one(self, *choices: Any) -> Any:
        return self.random.choice(choices)

    def rarely(self, value: Any) -> Any:
        return value if self.random.random() < 0.2 else None

    def draw_of_jobs(self) -> Any:
        one, rarely, tag = self.one, self.rarely, self.tag
        queue, delivery, (of_job, job), join = tag + one("a", "a", "a", "b", "b#0"), one(*self.receipts[-2:]), one(*self.jobs[-4:]), self.joins[-1]
        options = wire.EnqueueOptions(0, one("", "", "a"), TENANT, rarely(LONG_MS) or 0, dedup_id=rarely("d") or "", max_deliveries=one(0, 1))
        plain = wire.Submit(wire.Enqueue(queue, one(b"m", b"longer"), None, options), (), rarely(delivery), keep_ms=one(0, LONG_MS))
        unique = plain._replace(unique=wire.Unique(one("u", "v"), one(False, True)))
        rule = wire.Join(one(0, 1, 2), one("Fail", "Count", "Wait"), one("Fail", "Count"), LONG_MS)
        which = one((of_job, {"Id": job}), (of_job, {"Id": job}), (queue, {"Unique": one("u", "v")}))
        by, bare = one("Queue", "Key", "Tenant"), wire.EnqueueOptions(tenant=TENANT)
        limit = one({"Rate": wire.Rate(one(0, 1), 10 * LONG_MS)}, {"InFlightMax": one(0, 1, 2)}, {"LimitBy": by})
        return one(
            *[unique, wire.Dequeue(f"{tag}a", LONG_MS), wire.ShowJob(*which)] * 4,
            *[wire.Submit(wire.Enqueue(f"{tag}a", b"member", None, bare), member=wire.Member(*join, one(0, 0, 1)))] * 3,
            *[wire.Ack(delivery.queue, {"Receipt": delivery.receipt}), wire.CancelJob(*which), wire.RunJob(*which), wire.ListMembers(*join)] * 2,
            wire.Submit(wire.Enqueue(f"{tag}a", b"join", None, bare), unique=rarely(wire.Unique("u")), join=rule),
            plain,
            wire.Snooze(delivery.queue, delivery.receipt, one(0, LONG_MS), bool(rarely(True))),
            wire.Hold(queue, by, {"Queue": "", "Key": "a", "Tenant": TENANT}[by], one(0, 0, LONG_MS)),
            wire.Amend(queue, [limit]),
            wire.DeleteQueue(queue),
        )

    def draw(self) -> Any:
        one, rarely, tag = self.one, self.rarely, self.tag
        queue, key = tag + one("a", "a", "a", "b", "b", "b#0", "b#1"), tag + one("k", "n")
        delivery, (lock, client, token) = one(*self.receipts[-3:]), one(*self.grants[-3:])
        delivery = rarely(delivery._replace(receipt=delivery.receipt._replace(token=one(1, NEVER_ISSUED)))) or delivery
        client, also = rarely("bob") or client, rarely([tag + one("l", "m")]) or ()
        if_token, fence = rarely(wire.IfToken(lock, token)), wire.Fence(f"{tag}r", token)
        options = wire.EnqueueOptions(key=one("", "", "a", "b"), tenant=TENANT, dedup_id=rarely("d") or "", max_deliveries=one(0, 1))
        enqueue = wire.Enqueue(queue, one(b"m", b"longer"), if_token, options)
        policy = wire.Policy(messages_max=one(0, 2), bytes_max=one(0, 5, 9), overflow=one("Reject", "DropOldest"))
        release, renew = wire.Release(lock, client, one(token, token, 0), b"", also), wire.Renew(lock, client, one(token, token, 0), LONG_MS, also)
        step = rarely(one({"Release": release}, {"Renew": renew}))
        value = one(b"7", b" +7\n", b"1_0", b"", b"\xff", b"9223372036854775807")
        put = wire.Put(key, value, one("Anything", "Anything", "Absent", "Present"), if_token=if_token)
        add, delete = wire.Add(key, one(1, -1), False, if_token), wire.Delete(key, one("Anything", "Present"))
        write = rarely(one({"Put": put._replace(if_token=None)}, {"Add": add._replace(if_token=None)}, {"Delete": delete}))
        mode = one("Exclusive", "Shared", {"Permits": (1, 2)}, {"Permits": (2, 3)})
        return one(
            *[enqueue, wire.Dequeue(queue, LONG_MS)] * 4,
            *[wire.Acquire(tag + one("l", "m"), one("ann", "bob"), LONG_MS, mode, 0, also), release] * 2,
            *[wire.Nack(delivery.queue, delivery.receipt, one(None, LONG_MS), "why", one(False, True), if_token)] * 2,
            wire.Ack(rarely(queue) or delivery.queue, {"Receipt": delivery.receipt._replace(id=NEVER_ISSUED)}),
            wire.Ack(delivery.queue, {"Receipt": delivery.receipt}, if_token),
            wire.AckMany(delivery.queue, [delivery.receipt] * 2, if_token),
            wire.AckBatch(delivery.queue, [delivery.receipt] * one(1, 2), one(False, True), if_token),
            wire.EnqueueBatch(queue, [wire.BatchMessage(enqueue.body, (), options)] * one(1, 2, 3), one(False, True), if_token),
            wire.GiveBack(delivery.queue, [delivery.receipt] * 2),
            wire.Extend(delivery.queue, delivery.receipt, LONG_MS),
            wire.Declare(queue, policy),
            wire.Declare(f"{tag}b", policy._replace(partitions=one(0, 2, 3))),
            wire.Undeclare(queue),
            wire.SetFlow(queue, one("Open", "Open", "Paused", "Draining")),
            wire.Purge(queue, one(None, "Dead")),
            wire.Redrive(queue),
            wire.Peek(queue, "Ready"),
            wire.HandOff(one(None, delivery), one(None, enqueue), step),
            wire.Transact(rarely(delivery), rarely(delivery), one(None, enqueue), (), step, rarely(fence), write),
            wire.MultiPut([put]),
            wire.WriteKeys([{"Put": put}, {"Delete": delete._replace(key=one(key, f"{tag}other"))}], one(False, True), one(False, True)),
            # With a second reason to refuse it, the error would depend on the node that has the key.
            wire.Put(key, value, fill=NEVER_ISSUED),
            *(renew, fence, wire.Unfence(fence.resource, one(0, token)), wire.ForceRelease(lock), put, add, delete),
        )

    def note(self, request: Any, answer: Any) -> object:
        """Keeps receipts and tokens. Returns the part of the answer that is the same in each cluster."""
        if isinstance(answer, wire.Dequeued):
            self.receipts += [wire.QueueReceipt(request.queue, wire.Receipt(one.id, one.token)) for one in answer.deliveries]
            return [(one.body, one.deliveries) for one in answer.deliveries]
        if isinstance(request, wire.Acquire) and answer:
            self.grants.append((request.lock, request.client, answer.token))
        match answer:
            case wire.Submitted():
                self.jobs.append((request.enqueue.queue, answer.id))
                self.joins += self.jobs[-1:] if request.join else []
                return answer.duplicate, answer.running, bool(answer.replaced)
            case wire.JobShown():
                return answer.state, answer.unique, answer.join, bool(answer.replaced_by), answer.message and answer.message.deliveries
            case wire.JobCancelled() | wire.JobReadied():
                return answer.was
            case wire.Members():
                return [(member.place, member.state) for member in answer.members]
            case wire.Amended() | wire.Snoozed() | wire.QueueDeleted():
                return answer
        return answer if isinstance(answer, (wire.Purged, wire.Redriven, wire.Declared, wire.Undeclared, wire.FlowSet, wire.Nacked)) else None


@needs_nodes
class SameRefusals(OnNodes):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        asyncio.get_running_loop().set_debug(False)
        # The largest batch writes one key 256 times in a row. On a busy machine that outlasts the default deadline,
        # which would show here as a difference in the refusals.
        self.t = trine.connect(ADDRESSES, deadline=60)
        self.addAsyncCleanup(self.t.close)
        judge = trine.call.judge

        def impatient(*arguments: Any) -> str:
            # The client would repeat these until its deadline, and no room is made meanwhile.
            return "give up" if isinstance(arguments[-1].error, (errors.QueueFull, errors.QueueDraining)) else judge(*arguments)

        patch = mock.patch.object(trine.call, "judge", impatient)
        patch.start()
        self.addCleanup(patch.stop)

    async def test_each_field_has_the_same_limits(self) -> None:
        tags = (f"{self.tag[:-1]}-{number:04}}}" for number in itertools.count())
        differences, seen = [], set()

        async def compare(kind: int, path: Path, make: Callable[[Any], Any]) -> None:
            good, memory = samples(tag := next(tags))[kind], trine.testing.connect()
            request = replaced(good, path, make(dict(parts(good))[path]))
            outcomes = []
            for t in (memory, self.t):
                if path == ("wait_ms",) and isinstance(request, wire.Dequeue):
                    await t.queue(f"{tag}q").send("so that nobody waits")
                outcomes.append((await outcome(t, request))[0])
                if isinstance(put := getattr(request, "put", request), wire.PutSchedule):
                    await outcome(t, wire.ChangeSchedule(put.queue, put.schedule, "Remove"))
            seen.add(str(outcomes[1]))
            if outcomes[0] != outcomes[1]:
                differences.append(f"{type(request).__name__} {path} = {make(dict(parts(good))[path])!r:.60}: {outcomes}")

        for kind, request in enumerate(samples(next(tags))):
            for path, value in parts(request):
                if path not in NOT_COMPARED and not (path == ("token",) and isinstance(request, (wire.FenceFor, wire.Unfence))):
                    await asyncio.gather(*(compare(kind, path, make) for make in edges(request, path, value)))
        self.assertFalse(differences, "the outcomes in memory, and on the nodes")
        self.assertLessEqual({"[]", "InvalidArgument", "TooLarge", "MalformedBody"}, seen)

    async def test_a_history_has_the_same_refusals(self) -> None:
        async def play(t: trine.Trine, seed: int) -> list[tuple[Any, tuple[object, object]]]:
            player, history = Player(f"{self.tag[:-1]}-{seed}}}", seed), []
            for _ in range(STEPS):
                # Every other history is mostly of jobs.
                request = player.draw_of_jobs() if seed % 2 and player.random.random() < 0.8 else player.draw()
                if REDIS_SERVER and isinstance(request, wire.WriteKeys) and request.atomic:
                    # With Redis, only an atomic batch of one write may have a condition.
                    request = request._replace(writes=request.writes[:1])
                result, answer = await outcome(t, request)
                history.append((request, (result, player.note(request, answer))))
            return history

        histories = await asyncio.gather(*(play(self.t, seed) for seed in range(SEEDS)))
        for seed, real in enumerate(histories):
            with self.subTest(seed=seed):
                for (request, expected), (_, found) in zip(real, await play(trine.testing.connect(), seed)):
                    self.assertEqual(found, expected, request)


class InMemory(OnMemory):
    def test_each_command_of_the_memory_has_a_sample(self) -> None:
        memory = trine.testing.connect().memory
        parts = memory.queues, memory.locks, memory.keys, memory.schedules
        answered = {kind for kind in wire.COMMANDS for part in parts if hasattr(part, kind.__name__)}
        self.assertEqual(answered - set(map(type, samples(self.tag))), {wire.Fence}, "a fence is a step of the transaction")

    async def test_an_error_names_the_field_and_what_would_be_right(self) -> None:
        with self.assertRaisesRegex(errors.TooLarge, "key has 129 bytes, 128 are allowed"):
            await self.t.queue("q").send("m", key="k" * 129)
        with self.assertRaisesRegex(errors.MalformedBody, "policy.overflow is 'drop', expected one of the cases Reject, DropOldest"):
            await self.t.queue("q").declare(overflow="drop")

    async def test_what_only_nodes_do_is_refused_by_its_name(self) -> None:
        requests: dict[str, Any] = {
            "Receive": wire.Receive(wire.Dequeue("q")),
            "StartMove": wire.StartMove("q", "other"),
            "DeadTo": wire.Amend("q", [{"DeadTo": "other"}]),
            "Attribute": wire.Amend("q", [{"Attribute": wire.Header("a", "b")}]),
            "if_queue": wire.EnqueueBatch("q", [wire.BatchMessage(b"m")], if_queue={"Version": 0}),
            "in_time": wire.AckBatch("q", [wire.Receipt(1, 1)], in_time=True),
            "keeps_declaration": wire.DeleteQueue("q", keeps_declaration=True),
        }
        for name, request in requests.items():
            with self.assertRaisesRegex(errors.UnknownCommand, f"{name} is not there without a server: .* `trine_node`"):
                await self.t.call(request)

    async def test_what_the_contract_appends_is_refused_unless_it_has_its_default(self) -> None:
        with mock.patch.dict(KNOWN, Put=2, Flow=1):
            await self.t.call(wire.Put("k", b"v"))
            with self.assertRaisesRegex(errors.UnknownCommand, "ttl_ms is not there .* `trine_node`"):
                await self.t.call(wire.MultiPut([wire.Put("k", b"v", ttl_ms=1)]))
            with self.assertRaisesRegex(errors.UnknownCommand, "Paused is not there .* `trine_node`"):
                await self.t.call(wire.SetFlow("q", "Paused"))

    async def test_a_long_reason_is_cut(self) -> None:
        queue = self.t.queue("q")
        await queue.send("m")
        (delivery,) = (await self.t.call(wire.Dequeue("q"))).deliveries
        await self.t.call(wire.Nack("q", wire.Receipt(delivery.id, delivery.token), None, "€" * 9000, True))
        self.assertEqual((await queue.peek("Dead"))[0].reason, "€" * 85)


if __name__ == "__main__":
    unittest.main()
