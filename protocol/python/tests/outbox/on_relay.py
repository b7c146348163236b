"""The relay, in this process."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any
from unittest.mock import patch

import trine
import trine.outbox
from trine import wire
from trine.errors import OutcomeUnknown
from trine.outbox import term
from trine.outbox.passage import Passage
from trine.outbox.relay import Relay
from trine.outbox.table import Table

from .base import PATIENCE_S, WithDatabase, note, postgres, until

MONTH = timedelta(days=30)


class WithRelay(WithDatabase):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        logging.getLogger("trine.worker").setLevel(logging.CRITICAL)
        self.running: list[asyncio.Task[None]] = []
        self.clients: list[trine.Trine] = []

    async def asyncTearDown(self) -> None:
        await self.stop()
        await super().asyncTearDown()

    def start(self, url: str = "") -> Relay:
        relay = Relay(url or self.url)
        self.clients.append(trine.connect(deadline=2))
        self.running.append(asyncio.create_task(relay.run(self.clients[-1])))
        return relay

    async def stop(self) -> None:
        while self.running:
            self.running[-1].cancel()
            await asyncio.wait([self.running.pop()])
            await self.clients.pop().close()

    async def emptied(self) -> None:
        await until(lambda: not self.column("SELECT 1 FROM trine_outbox WHERE error IS NULL LIMIT 1"))

    async def asleep(self) -> None:
        await until(lambda: self.column("SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND mode = 'ExclusiveLock'"))

    def write(self, queue: str, what: object, options: object = None) -> None:
        """As another language does."""
        values = [queue, json.dumps({"task": "note", "args": [what], "kwargs": {}}), json.dumps({} if options is None else options)]
        self.db.execute("INSERT INTO trine_outbox (queue, body, options) VALUES (%s, %s, %s)", values)

    @contextmanager
    def stall(self, owner: type, method: str) -> Iterator[tuple[asyncio.Event, asyncio.Event]]:
        """Holds a relay up at a method that has work. Gives an event for that, and one that lets the relay go on."""
        real, reached, go = getattr(owner, method), asyncio.Event(), asyncio.Event()

        async def stalled(this: object, work: object, *more: object) -> Any:
            if work:
                reached.set()
                await go.wait()
            return await real(this, work, *more)

        with patch.object(owner, method, stalled):
            yield reached, go

    async def die_at(self, owner: type, method: str, url: str = "") -> None:
        with self.stall(owner, method) as (reached, _):
            self.start(url)
            await asyncio.wait_for(reached.wait(), PATIENCE_S)
            await self.stop()


class Rows(WithRelay):
    async def test_a_row_is_the_message_that_a_send_would_be(self) -> None:
        options: trine.JobOptions = {"priority": 3, "key": "k", "tenant": "t", "max_deliveries": 4, "back_off": (2, 60), "headers": {"h": "é"}}
        await self.task.options(**options).send("x")
        await self.task.options(via=self.db, **options).send("x")
        options["unique"] = "u"
        await self.task.options(via=self.db, **options).send("x")
        self.start()
        await self.emptied()
        direct, *relayed = (await self.t.call(wire.Peek("q", "Ready", 0, 10))).messages
        self.assertEqual([(message.body, message.attributes) for message in relayed], 2 * [(direct.body, direct.attributes)])

    async def test_delays_count_from_the_relay_and_unique_keys_hold(self) -> None:
        for what in ("first", "duplicate"):
            await self.task.options(via=self.db, unique="once", delay=3600).send(what)
        for what in ("old", "new"):
            await self.task.options(via=self.db, unique="edit", replace=True, delay=7200).send(what)
        for what in ("named", "named again"):
            await self.task.options(via=self.db, dedup_id="d").send(what)
        self.node.advance(MONTH)
        self.start()
        await self.emptied()
        for expected in (["named"], ["first"], ["new"], []):
            self.assertEqual(await self.finish(), expected)
            self.node.advance(3600)

    async def test_again_follows_a_job_that_runs(self) -> None:
        await self.task.options(unique="u").send("running")
        running = await self.t.queue("q").get()
        assert running
        await self.task.options(via=self.db, unique="u").send("duplicate")
        await self.task.options(via=self.db, unique="u", again=True).send("again")
        self.start()
        await self.emptied()
        await running.ack()
        self.assertEqual(await self.finish(), ["again"])

    async def test_the_end_of_a_job_is_kept_as_long_as_its_task_says(self) -> None:
        await self.t.task(queue="q", name="kept", keep=3600)(note).options(via=self.db).send("x")
        self.start()
        job = await self.t.queue("q").get(wait=PATIENCE_S)
        assert job
        await job.ack()
        for expected in ("Done", "Gone"):
            self.node.advance(2000)
            self.assertEqual((await self.task.state(job.id)).state, expected)

    async def test_keys_keep_their_order_in_partitions(self) -> None:
        await self.t.queue("q").declare(partitions=3)
        for number in range(300):
            self.write("q", [number % 10, number], {"key": f"k{number % 10}", "unique": {"key": str(number)} if number % 7 == 0 else None})
        self.start()
        await self.emptied()
        self.assertEqual(sorted(await self.finish(), key=lambda what: what[0]), sorted([number % 10, number] for number in range(300)))

    async def test_a_low_id_that_commits_late_is_sent(self) -> None:
        self.start()
        await self.task.options(via=(slow := self.connect())).send("low")
        await self.task.options(via=self.db).send("high")
        await self.emptied()
        slow.commit()
        await self.emptied()
        self.assertEqual(await self.finish(), ["high", "low"])

    async def test_only_an_idle_relay_is_notified(self) -> None:
        listener = self.connect(autocommit=True)
        listener.execute("LISTEN trine_outbox")
        self.write("q", "nobody sleeps")
        self.db.execute("NOTIFY trine_outbox, 'end'")
        self.assertEqual([notice.payload for notice in listener.notifies(stop_after=1, timeout=PATIENCE_S)], ["end"])
        with patch.object(term, "ASLEEP_S", 10 * PATIENCE_S):
            self.start()
            for _ in range(3):
                await self.emptied()
                await self.asleep()
                self.write("q", "wakes")
            await self.emptied()

    async def test_a_row_that_comes_during_a_batch_needs_no_second_notice(self) -> None:
        real, passed_over = Table.take, asyncio.Event()

        async def take(table: Table, count: int, busy: set[str], *more: Any) -> Any:
            if busy:
                passed_over.set()
            return await real(table, count, busy, *more)

        with patch.object(term, "ASLEEP_S", 10 * PATIENCE_S), patch.object(Table, "take", take), self.stall(Passage, "send") as (reached, go):
            self.start()
            await self.asleep()
            for what, event in (("first", reached), ("second", passed_over)):
                self.write("q", what)
                await asyncio.wait_for(event.wait(), PATIENCE_S)
            go.set()
            await self.emptied()
        self.assertEqual(await self.finish(), ["first", "second"])

    async def test_the_schema_may_run_again(self) -> None:
        self.write("q", "kept")
        for statement in trine.outbox.STATEMENTS:
            self.db.execute(statement)
        self.assertEqual(self.rows(), ["kept"])


class Obstacles(WithRelay):
    async def test_a_wrong_row_is_parked_blocks_nothing_and_can_be_released(self) -> None:
        await self.t.queue("small").declare(bytes_max=10)
        wrong: list[tuple[str, object, object, str]] = [
            ("q", 0, {"key": "k", "priority": 99}, "priority"),
            ("q", 0, {"priority": 999}, "MalformedBody"),
            ("q", 0, {"delay": 5}, "no member 'delay'; there are priority"),
            ("q", 0, {"delay_ms": "5"}, "whole number"),
            ("q", 0, {"at_ms": 2**70}, "whole number"),
            ("q", 0, [], "is an object"),
            ("q", 0, {"headers": {"h": 1}}, "is a text"),
            ("q", 0, {"headers": {"h": "x" * 5000}}, "headers"),
            ("q", 0, {"headers": {"h": "x" * 70_000}}, "options have more"),
            ("q", 0, {"back_off": {"linear": {}}}, "needs step_ms"),
            ("q", 0, {"unique": {}}, "unique"),
            ("q", 0, {"unique": {"key": "u"}, "priority": 99}, "priority"),
            ("q", "x" * 2**20, {}, "body has more"),
            ("", 0, {}, "queue"),
            ("q" * 600, 0, {}, "queue"),
            ("small", 0, {}, "whole queue holds 10"),
        ]
        for queue, what, options, _ in wrong:
            self.write(queue, what, options)
        self.write("q", "good", {"key": "k"})
        relay = self.start()
        await self.emptied()
        for error, (*_, expected) in zip(self.column("SELECT error FROM trine_outbox ORDER BY id"), wrong, strict=True):
            self.assertIn(expected, error)
        self.assertEqual(await self.finish(), ["good"])
        await until(lambda: relay.samples.get("outbox_parked_rows") == len(wrong))
        self.db.execute("UPDATE trine_outbox SET options = '{}', error = NULL WHERE id = 1")
        await self.emptied()
        self.assertEqual(await self.finish(), [0])

    async def test_an_event_that_its_topic_refuses_as_unrouted_is_parked(self) -> None:
        topic = self.t.topic("events")
        await topic.declare(refuse_unrouted=True)
        await topic.subscribe("q", "paid")
        for routing_key in ("payed", "paid"):
            self.write("events", routing_key, {"key": "k", "headers": {"trine:routing_key": routing_key}})
        self.start()
        await self.emptied()
        self.assertEqual(self.rows(), ["payed"])
        self.assertIn("subscription", self.column("SELECT error FROM trine_outbox")[0])
        await topic.subscribe("q")
        self.db.execute("UPDATE trine_outbox SET error = NULL")
        await self.emptied()
        arrived: list[str] = []
        while len(arrived) < 2:
            job = await self.t.queue("q").get(wait=60)
            assert job
            arrived.append(job.headers["trine:routing_key"])
            await job.ack()
        self.assertEqual(arrived, ["paid", "payed"])

    async def test_a_queue_that_takes_nothing_blocks_no_other_and_parks_nothing(self) -> None:
        await self.t.queue("full").declare(messages_max=1)
        await self.t.queue("full").send({"args": ["filler"]})
        await self.t.queue("draining").drain()
        await self.t.queue("paused").pause()
        for number in range(300):
            self.write("draining", number)
        for number in range(3):
            self.write("full", number, {"key": "k"})
        self.write("paused", "held")
        with self.assertLogs("trine.worker", "WARNING") as logged:
            relay = self.start()
            await until(lambda: len(logged.output) >= 2)
        self.write("q", "passes")
        await until(lambda: set(self.column("SELECT queue FROM trine_outbox")) == {"full", "draining"})
        self.assertEqual(await self.finish(), ["passes"])
        await until(lambda: relay.samples.get("outbox_oldest_seconds"))
        await self.t.queue("full").amend(messages_max=0)
        for queue in ("draining", "paused"):
            await self.t.queue(queue).resume()
        await self.emptied()
        self.assertEqual((self.rows(), await self.finish("full"), await self.finish("paused")), ([], ["filler", 0, 1, 2], ["held"]))
        self.assertEqual(sorted(await self.finish("draining")), list(range(300)))


class Once(WithRelay):
    """The successor comes a month late, when the jobs have long finished and every deduplication id has expired."""

    async def resume(self, url: str = "") -> list[Any]:
        done = await self.finish()
        self.node.advance(MONTH)
        self.start(url)
        await self.emptied()
        await self.stop()
        return sorted(done + await self.finish())

    async def test_after_a_death_between_the_send_and_the_deletion(self) -> None:
        await self.t.queue("q").declare(partitions=3)
        await self.task.options(via=self.db).send_many([(number,) for number in range(20)])
        await self.task.options(via=self.db, unique="u").send(20)
        await self.die_at(Table, "delete")
        self.assertEqual(len(self.rows()), 21)
        self.assertEqual(await self.resume(), list(range(21)))

    async def test_after_a_death_before_and_after_the_send_of_a_unique_row(self) -> None:
        for owner, method in ((Passage, "send"), (Table, "delete")):
            kinds: list[trine.JobOptions] = [{}, {"dedup_id": method}, {"replace": True}, {"again": True}, {"replace": True, "again": True}]
            with self.subTest(method):
                for number, options in enumerate(kinds):
                    options["unique"] = str(number)
                    await self.task.options(via=self.db, **options).send(number)
                await self.die_at(owner, method)
                self.assertEqual((self.rows(), await self.resume()), 2 * ([0, 1, 2, 3, 4],))

    async def test_in_a_queue_with_an_age_limit(self) -> None:
        await self.t.queue("q").declare(age_ms_max=3_600_000)
        await self.task.options(via=self.db, unique="u").send("x")
        await self.die_at(Table, "delete")
        self.assertEqual(await self.resume(), ["x"])

    async def test_a_duplicate_stays_one_after_its_holder_has_ended(self) -> None:
        await self.task.options(unique="u", dedup_id="d").send("holder")
        await self.task.options(via=self.db, unique="u").send("same key")
        await self.task.options(via=self.db, dedup_id="d").send("same id")
        await self.die_at(Table, "delete")
        self.assertEqual(await self.resume(), ["holder"])

    async def test_an_old_row_does_not_replace_a_newer_job(self) -> None:
        await self.task.options(via=self.db, unique="u", replace=True).send("old")
        await self.die_at(Table, "delete")
        self.node.advance(MONTH)
        await self.task.options(unique="u", replace=True).send("new")
        self.start()
        await self.emptied()
        self.assertEqual(await self.finish(), ["new"])

    async def test_after_the_database_has_got_another_name(self) -> None:
        self.write("q", "sent")
        await self.die_at(Table, "delete")
        self.db.execute("CREATE SCHEMA moved; ALTER TABLE trine_outbox SET SCHEMA moved; SET search_path = moved")
        self.assertEqual(await self.resume(self.url + "&options=-csearch_path%3Dmoved"), ["sent"])

    async def test_another_row_with_the_same_id_is_sent(self) -> None:
        self.write("q", "first")
        await self.die_at(Table, "delete")
        self.db.execute("TRUNCATE trine_outbox RESTART IDENTITY")
        self.write("q", "second")
        self.assertEqual(await self.resume(), ["first", "second"])

    async def test_after_an_answer_that_is_lost(self) -> None:
        real = Passage.send

        async def unanswered(*arguments: Any) -> None:
            await real(*arguments)
            raise OutcomeUnknown("the connection broke")

        self.write("q", "x")
        with patch.object(Passage, "send", unanswered):
            self.start()
            await self.emptied()
        self.assertEqual(await self.finish(), ["x"])

    async def test_a_frozen_relay_sends_nothing_when_it_wakes_up(self) -> None:
        for unique in (None, {"key": "u"}, {"key": "u", "replace": True, "again": True}):
            self.write("q", "x", {"unique": unique})
            # It does not notice that its locks are gone, so only the cluster can stop it.
            with patch.object(Passage, "check"):
                with self.stall(Passage, "send") as (reached, go):
                    old = self.start()
                    await asyncio.wait_for(reached.wait(), PATIENCE_S)
                self.node.advance(MONTH)
                self.start()
                await self.emptied()
                self.assertEqual(await self.finish(), ["x"])
                go.set()
                await until(lambda: not old.samples["outbox_leader"])  # noqa: B023
            await self.stop()
            self.assertEqual(await self.finish(), [])

    async def test_two_databases_have_a_relay_each(self) -> None:
        relays = [self.start(), self.start(postgres().url(postgres().new_database(trine.outbox.SCHEMA)))]
        await until(lambda: all(relay.samples["outbox_leader"] for relay in relays))
