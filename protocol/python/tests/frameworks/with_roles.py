"""Celery, Django's cache and Channels under the roles of an access file, and a Celery worker that lacks a permission."""

from __future__ import annotations

import asyncio
import os
import unittest
from typing import Any

from celery import chord  # type: ignore[import-untyped]

from tests.cluster import needs_binary
from tests.frameworks.celery_project import WAIT_S, Project, until
from tests.guarded import GuardedNode
from trine import wire
from trine.channels import TrineChannelLayer
from trine.django import TrineCache
from trine.errors import Forbidden

IDENTITIES = {
    **{app: [f"celery {app}.*"] for app in ("shop", "shop2")},
    **{app: [f"queue:* {app}.*", f"cache:read,write {app}.celery-bindings:*"] for app in ("partly", "unfit")},
    "web": ["producer site.*"],
    "asgi": ["producer site.*", "worker site.channels*"],
    "least": ["queue:send,take,look,manage least.channels*", "cache:look,write least.channels*"],
}


@needs_binary
class Roles(unittest.TestCase):
    node: GuardedNode

    @classmethod
    def setUpClass(cls) -> None:
        cls.node = GuardedNode(IDENTITIES)
        cls.addClassCleanup(cls.node.close)

    def project(self, app: str, **settings: Any) -> Project:
        project = Project(self.node.address, token=app, prefix=f"{app}.", **settings)
        self.addCleanup(project.close)
        return project

    def test_two_celery_applications_do_all_their_work_and_nothing_of_the_other(self) -> None:
        projects = [self.project("shop"), self.project("shop2")]
        workers = [project.start("--task-events") for project in projects]
        large = os.urandom(wire.VALUE_BYTES_MAX + 1000).hex()
        keys = []
        for project in projects:
            result = project.send("echo", large)
            self.assertTrue(result.get(WAIT_S) == large)
            keys.append(f"{project.prefix}celery-task-meta-{result.id}")
            self.assertEqual(project.send("retry", 0.05).get(WAIT_S), 2)
            self.assertEqual(chord([project.call("echo", 1), project.call("echo", 2)], project.call("echo"))().get(WAIT_S), [1, 2])
            self.assertRaises(LookupError, project.send("fail").get, WAIT_S)
            project.send("note", "revoked", countdown=3600).revoke()
            self.assertTrue(project.app.control.ping(timeout=WAIT_S, limit=1))
            self.assertNotIn("missing permission", project.log())
        for worker in workers:
            worker.terminate()
        self.assertEqual([worker.wait(WAIT_S) for worker in workers], [0, 0])
        self.assertEqual(self.node.refusals("shop", "shop2"), [])
        for owner, other, key in zip(projects, reversed(projects), keys):
            self.assertTrue(owner.t.cache.get(key))
            self.assertRaises(Forbidden, other.t.cache.get, key)
            self.assertRaises(Forbidden, other.t.cache.delete, key)
            self.assertRaises(Forbidden, other.t.queue(owner.queue.name).get)
            self.assertRaises(Forbidden, other.t.call, wire.ShowJobRecord(owner.queue.name, 1))

    def test_a_celery_task_waits_until_its_result_can_be_stored(self) -> None:
        project = self.project("partly", task_annotations={"tick": {"ignore_result": True}})
        kept = project.send("note", "kept")
        project.send("note", "ignored", ignore_result=True)
        project.start("--pool=solo")
        project.await_run("ignored")
        self.assertEqual(project.runs(), ["ignored"])
        self.assertIn('[identity.partly]: "cache:write partly.celery-task-meta-*"', project.log())
        self.node.allow("partly", "celery partly.*")
        self.assertEqual(kept.get(WAIT_S), "kept")

    def test_a_celery_worker_that_can_run_nothing_ends(self) -> None:
        project = self.project("unfit")
        project.send("note", "kept")
        self.assertEqual(project.start().wait(WAIT_S), 1)
        self.assertIn("can run none of its tasks", project.log())
        until(lambda: project.line().ready == 1)

    def test_the_cache_of_django_stays_under_its_prefix(self) -> None:
        cache = TrineCache(self.node.address, {"OPTIONS": {"prefix": "site.django:", "credentials": "web", "deadline": WAIT_S}})
        for value in (os.urandom(2 * wire.VALUE_BYTES_MAX), 1):
            cache.set("key", value)
            self.assertTrue(cache.get("key") == value)
        with cache.lock("lock"):
            self.assertEqual(cache.incr("key"), 2)
        cache.clear()
        self.assertEqual(self.node.refusals("web"), [])

    def test_the_channel_layer_stays_under_its_topic(self) -> None:
        async def chat(identity: str, topic: str) -> None:
            layer = TrineChannelLayer(self.node.address, topic=topic, credentials=identity, deadline=WAIT_S)
            for channel in (await layer.new_channel(), "named"):
                await layer.group_add("room", channel)
                await layer.group_send("room", {"type": "hello"})
                self.assertEqual(await layer.receive(channel), {"type": "hello"})
            await layer.flush()
            await layer.close()

        for identity, topic in (("asgi", "site.channels"), ("least", "least.channels")):
            asyncio.run(asyncio.wait_for(chat(identity, topic), WAIT_S))
            self.assertEqual(self.node.refusals(identity), [])
