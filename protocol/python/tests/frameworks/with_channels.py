"""The channel layer. Each layer of a test stands for a process."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
import time
from contextlib import AbstractContextManager, suppress
from typing import Any
from unittest.mock import patch

from asgiref.sync import async_to_sync
from channels.exceptions import ChannelFull, MessageTooLarge  # type: ignore[import-untyped]
from django.core.exceptions import ImproperlyConfigured  # type: ignore[import-untyped]

from trine import errors, wire
from trine._runtime.portal import PORTAL
from trine._runtime.within import within
from trine.channels import ForeignChannel, TrineChannelLayer
from trine.channels.together import together

from ..cluster import ADDRESSES, OnNodes, intercepted, needs_nodes, until

PATIENCE_S = 30


async def received(layer: TrineChannelLayer, channel: str, count: int = 1) -> list[Any]:
    return [await within(layer.receive(channel), PATIENCE_S) for _ in range(count)]


async def member(layer: TrineChannelLayer, group: str = "room") -> str:
    channel = await layer.new_channel()
    await layer.group_add(group, channel)
    return channel


def later(seconds: float) -> AbstractContextManager[object]:
    return patch("trine.channels.mailboxes.monotonic", lambda: time.monotonic() + seconds)


class WithLayers(OnNodes):
    def layer(self, **config: Any) -> TrineChannelLayer:
        layer = TrineChannelLayer(**{"hosts": ADDRESSES, "prefix": self.prefix, "deadline": PATIENCE_S, **config})
        self.layers.append(layer)
        return layer

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.prefix, self.layers = self.tag.strip("{}"), list[TrineChannelLayer]()
        self.topic = self.t.topic(f"channels.{self.prefix}")
        self.web, self.other = self.layer(), self.layer()

    async def asyncTearDown(self) -> None:
        await asyncio.gather(*(layer.close() for layer in self.layers))
        await super().asyncTearDown()

    async def unread(self, layer: TrineChannelLayer, channel: str) -> list[Any]:
        """All messages before one that is sent now, so that a test need not wait for what does not come."""
        await self.other.send(channel, "end")
        messages: list[Any] = []
        while (message := await received(layer, channel)) != ["end"]:
            messages += message
        return messages


@needs_nodes
class Contract(WithLayers):
    async def test_a_broadcast_reaches_the_members_of_its_moment_in_each_process(self) -> None:
        stays, leaves, joins = await member(self.other), await member(self.web), await self.web.new_channel()
        sender = self.layer()
        await sender.group_send("room", {"text": b"a", 1: None})
        await self.web.group_add("room", joins)
        await sender.group_send("room", "b")
        await self.web.group_discard("room", leaves)
        await sender.group_send("room", "c")
        await sender.group_send("room.2", "for another group")
        await self.layer(prefix=f"{self.prefix}2").group_send("room", "for another site")
        self.assertEqual(await self.unread(self.other, stays), [{"text": b"a", 1: None}, "b", "c"])
        self.assertEqual(await self.unread(self.web, leaves), [{"text": b"a", 1: None}, "b"])
        self.assertEqual(await self.unread(self.web, joins), ["b", "c"])
        self.assertEqual((await self.topic.show()).line.subscriptions, 2)

    async def test_any_process_changes_the_groups_of_any_channel(self) -> None:
        for channel in (await self.web.new_channel(), "thumbnails"):
            await self.other.group_add("room", channel)
            await self.other.group_add("room", channel)
            await self.layer().group_send("room", 1)
            await self.other.group_discard("room", channel)
            await self.other.group_send("room", 2)
            self.assertEqual(await self.unread(self.web, channel), [1])

    async def broadcast_at_once(self, *groups: str) -> None:
        """Sends each group its name. In the layer's own event loop, all these calls begin in the same turn."""
        await PORTAL.run(lambda: together(*(self.web.group_send(group, group) for group in groups)))

    async def test_concurrent_broadcasts_share_a_listing(self) -> None:
        for group in ("room", "hall", "yard"):
            await self.other.group_add(group, f"of-{group}")
        with intercepted(self.web._t, wire.ListKeys) as listings:
            await self.broadcast_at_once("room", "hall", "room", "empty")
        self.assertEqual(listings.call_count, 1)
        self.assertEqual([await self.unread(self.web, f"of-{group}") for group in ("room", "hall", "yard")], [["room"] * 2, ["hall"], []])

    async def test_a_broadcast_uses_no_listing_from_before_it_began(self) -> None:
        call, is_listed, may_answer = self.web._t.caller.call, threading.Event(), threading.Event()

        async def slow(request: Any, *args: Any, **kwargs: Any) -> Any:
            answer = await call(request, *args, **kwargs)
            if isinstance(request, wire.ListKeys) and not is_listed.is_set():
                is_listed.set()
                await until(may_answer.is_set)
            return answer

        with patch.object(self.web._t.caller, "call", slow):
            early = asyncio.create_task(self.web.group_send("room", "early"))
            await until(is_listed.is_set)
            await self.other.group_add("room", "thumbnails")
            await self.web.group_send("room", "late")
            may_answer.set()
            await early
        self.assertEqual(await self.unread(self.web, "thumbnails"), ["late"])

    async def test_a_named_member_is_found_beyond_the_first_page_of_memberships(self) -> None:
        await self.t.cache.set_many({f"{self.topic.name}.{{members}}/hall-{number}/thumbnails": b"" for number in range(wire.KEYS_MAX)}, ttl=600)
        await self.other.group_add("room", "thumbnails")
        with intercepted(self.web._t, wire.ListKeys) as listings:
            for _ in range(2):
                await self.broadcast_at_once("room", "yard")
        self.assertEqual(await self.unread(self.web, "thumbnails"), ["room"] * 2)
        self.assertEqual(listings.call_count, 1 + 2 + 2, "all memberships are tried only once")

    async def test_each_named_member_gets_the_broadcasts_in_order(self) -> None:
        channels = [f"worker-{number}" for number in range(5)]
        for channel in channels:
            await self.other.group_add("room", channel)
        with patch("trine.channels.named.SENDS_MAX", 2):
            for number in range(3):
                await self.web.group_send("room", number)
        self.assertEqual([await self.unread(self.web, channel) for channel in channels], [[0, 1, 2]] * 5)

    async def test_many_groups_need_one_subscription(self) -> None:
        channels = await asyncio.gather(*(member(self.web, f"user-{number}") for number in range(100)))
        await self.other.group_send("user-77", "hello")
        self.assertEqual([await self.unread(self.web, channel) for channel in channels[76:78]], [[], ["hello"]])
        self.assertEqual((await self.topic.show()).line.subscriptions, 1)

    async def test_each_message_of_a_named_channel_goes_to_one_process(self) -> None:
        for number in range(6):
            await self.web.send("thumbnails", number)
        first, second = await asyncio.gather(received(self.web, "thumbnails", 3), received(self.other, "thumbnails", 3))
        self.assertEqual(sorted(first + second), list(range(6)))

    async def test_a_full_channel_refuses_a_send_and_misses_a_broadcast(self) -> None:
        layer = self.layer(capacity=2, channel_capacity={"roomy*": 9})
        for channel in (await layer.new_channel(), "thumbnails"):
            roomy = await layer.new_channel("roomy")
            for each in (channel, roomy):
                await layer.group_add("room", each)
            for number in range(3):
                await layer.group_send("room", number)
            with self.assertRaises(ChannelFull):
                await layer.send(channel, 3)
            self.assertEqual(await received(layer, channel) + await self.unread(layer, channel), [0, 1])
            self.assertEqual(await self.unread(layer, roomy), [0, 1, 2])

    async def test_a_drop_that_the_sender_cannot_see_is_logged(self) -> None:
        channel = await self.layer(capacity=1).new_channel()
        with self.assertLogs("trine.channels", "WARNING") as logs:
            for number in range(2):
                await self.other.send(channel, number)
            await until(lambda: logs.output)
        self.assertIn(f"{channel} is full", logs.output[0])

    async def test_a_consumer_that_reads_gets_a_burst_above_its_capacity(self) -> None:
        layer = self.layer(capacity=2)
        channel = await member(layer)
        with patch("trine.channels.mailboxes.READING_S", 600):
            await self.unread(layer, channel)
            await asyncio.gather(*(layer.group_send("room", number) for number in range(20)))
            self.assertEqual(sorted(await self.unread(layer, channel)), list(range(20)))

    async def test_messages_expire_and_so_does_all_of_a_consumer_that_has_ended(self) -> None:
        ended, lives, mailboxes = await member(self.web), await member(self.web, "hall"), self.web._here.mailboxes
        await self.web.group_send("room", "old")
        with later(61):
            self.assertEqual(await self.unread(self.web, ended), [])
        receiving = asyncio.create_task(received(self.web, lives))
        await until(lambda: lives in mailboxes._boxes and mailboxes._boxes[lives].waiters)
        with later(90_000):
            await self.web.group_send("hall", "after a day")
            self.assertEqual(await receiving, ["after a day"])
        self.assertEqual((list(mailboxes._groups), list(mailboxes._boxes)), (["hall"], [lives]))

    async def test_the_messages_and_groups_of_a_named_channel_expire_in_the_cluster(self) -> None:
        layer = self.layer(expiry=0.05, group_expiry=0.05)
        await layer.group_add("room", "thumbnails")
        await layer.send("thumbnails", "old")

        async def expiry() -> None:
            while await self.t.queue(f"{self.topic.name}.channel-thumbnails").size() or [key async for key in self.t.cache.keys(self.topic.name)]:
                await asyncio.sleep(0.02)

        await within(expiry(), PATIENCE_S)
        await self.web.group_send("room", "too late")
        self.assertEqual(await self.unread(self.web, "thumbnails"), [])

    async def test_flush_empties_every_process_and_spares_other_sites(self) -> None:
        channel, site = await member(self.web), self.layer(prefix=f"{self.prefix}2")
        await site.send("thumbnails", "stays")
        await self.web.group_add("room", "thumbnails")
        await self.web.group_send("room", "before")
        await self.other.flush()
        await self.web.group_send("room", "after")
        self.assertEqual([await self.unread(self.web, each) for each in (channel, "thumbnails")], [[], []])
        self.assertEqual(await received(site, "thumbnails"), ["stays"])

    async def test_a_cancelled_receive_takes_no_message(self) -> None:
        for channel in (await self.web.new_channel(), "thumbnails"):
            got = []
            for number in range(15):
                receiving = asyncio.create_task(self.web.receive(channel))
                await self.other.send(channel, number)
                await asyncio.sleep(number / 2000)
                receiving.cancel()
                with suppress(asyncio.CancelledError):
                    got.append(await receiving)
            self.assertEqual(got + await self.unread(self.web, channel), list(range(15)))

    def test_each_call_may_have_an_event_loop_of_its_own(self) -> None:
        channel = async_to_sync(member)(self.web)
        async_to_sync(self.web.group_send)("room", 1)
        async_to_sync(self.web.close_pools)()
        self.assertEqual(async_to_sync(received)(self.web, channel), [1])
        self.assertEqual(len(vars(self.web._t.caller)["_clients"]), 1)

    async def test_errors_say_what_is_right(self) -> None:
        for hosts in ("trine://:secret@a,b", ["redis://:secret@redis:6379"], [{"address": "redis"}]):
            with self.assertRaisesRegex(ImproperlyConfigured, '^(?!.*secret).*"hosts": ."node1:4101"'):
                self.layer(hosts=hosts)
        for name, value in {"capacity": 0, "expiry": "60", "prefix": "a b", "symmetric_encryption_keys": ["k"]}.items():
            with self.assertRaisesRegex(ImproperlyConfigured, name):
                self.layer(**{name: value})
        with self.assertRaises(ForeignChannel):
            await self.other.receive(await self.layer(hosts=[address.split(":") for address in ADDRESSES.split(",")]).new_channel())
        with self.assertRaises(MessageTooLarge):
            await self.web.group_send("room", bytes(wire.VALUE_BYTES_MAX))
        for send in (self.web.send, self.web.group_send):
            with self.assertRaises(TypeError):
                await send("a b", {})

    def test_a_missing_extra_is_named(self) -> None:
        for extra, needed in (("channels", "channels.layers"), ("django", "asgiref.sync")):
            with patch.dict(sys.modules, {needed: None}), self.assertRaisesRegex(ImportError, rf"pip install 'trine\[{extra}\]'"):
                del sys.modules[f"trine.{extra}"]
                __import__(f"trine.{extra}")


@needs_nodes
class Faults(WithLayers):
    async def test_a_lost_answer_changes_neither_the_order_nor_the_count(self) -> None:
        call, lost = self.web._t.caller.call, set[str]()

        async def lossy(request: Any, *args: Any, **kwargs: Any) -> Any:
            if isinstance(request, wire.Dequeue) and request.queue not in lost:
                if (await call(request._replace(visibility_ms=400), *args, **kwargs)).deliveries:
                    lost.add(request.queue)
                raise errors.OutcomeUnknown("the node has died")
            return await call(request, *args, **kwargs)

        with patch.object(self.web._t.caller, "call", lossy):
            channels = [await self.web.new_channel(), "thumbnails"]
            receiving = asyncio.gather(*(received(self.web, channel, 3) for channel in channels))
            for number in range(3):
                await asyncio.gather(*(self.other.send(channel, number) for channel in channels))
                await until(lambda: len(lost) == 2)
            self.assertEqual(await receiving, [[0, 1, 2]] * 2)
            self.assertEqual([await self.unread(self.web, channel) for channel in channels], [[], []])

    async def test_a_failed_broadcast_leaves_no_send_under_way(self) -> None:
        await self.other.group_add("room", "thumbnails")
        with intercepted(self.web._t, wire.Publish, side_effect=errors.NoLeader("no majority")), self.assertRaises(errors.NoLeader):
            await self.web.group_send("room", 1)
        self.assertEqual(await self.unread(self.web, "thumbnails"), [1])

    async def test_a_consumer_joins_and_leaves_during_an_outage(self) -> None:
        async def without_majority(*_: object) -> None:
            raise errors.NoLeader("no majority")

        leaves = await member(self.web)
        with patch.object(self.web._t.caller, "call", without_majority):
            joins = await member(self.web)
            await self.web.group_discard("room", leaves)
            with self.assertRaises(errors.NoLeader):
                await self.web.group_send("room", 1)
        await self.other.group_send("room", 2)
        self.assertEqual([await self.unread(self.web, channel) for channel in (joins, leaves)], [[2], []])

    async def test_groups_outlast_the_subscription_and_the_topic(self) -> None:
        async def subscription() -> wire.SubscriptionLine:
            while True:
                with suppress(errors.NoSuchQueue, IndexError):
                    return (await self.topic.show()).subscriptions[0]

        with patch("trine.listener.RENEW_S", 0.05), patch("trine.channels.router.RESUBSCRIBE_S", 0.01), self.assertLogs("trine.channels"):
            channel = await member(self.web)
            first = await subscription()
            # So a killed process leaves nothing behind.
            self.assertTrue(first.temporary and first.lease_left_ms is not None)
            for fault in (self.topic.unsubscribe(first.queue), self.topic.delete(), self.topic.publish("junk", routing_key="all")):
                await fault
                await within(subscription(), PATIENCE_S)
                await self.other.group_send("room", 1)
                self.assertEqual(await self.unread(self.web, channel), [1])

    async def test_a_forked_child_serves_a_websocket_and_an_exit_leaves_no_subscription(self) -> None:
        program = """if True:
            import asyncio, os, sys
            from django.conf import settings
            config = {"hosts": sys.argv[1], "prefix": sys.argv[2], "deadline": 30}
            settings.configure(CHANNEL_LAYERS={"default": {"BACKEND": "trine.channels.TrineChannelLayer", "CONFIG": config}})
            from asgiref.testing import ApplicationCommunicator
            from channels.generic.websocket import WebsocketConsumer
            from channels.layers import get_channel_layer
            import trine.channels
            trine.channels.EXIT_S = 30

            class Chat(WebsocketConsumer):
                groups = ["room"]
                def said(self, event):
                    self.send(event["text"])

            async def browse():
                browser = ApplicationCommunicator(Chat.as_asgi(), {"type": "websocket"})
                await browser.send_input({"type": "websocket.connect"})
                await browser.receive_output(30)
                await layer.group_send("room", {"type": "said", "text": "hello"})
                print("child", (await browser.receive_output(30))["text"])

            layer = get_channel_layer()
            channel = asyncio.run(layer.new_channel())
            asyncio.run(layer.group_add("room", channel))
            if os.fork():
                os.wait()
                print("parent", asyncio.run(layer.receive(channel))["text"])
            else:
                asyncio.run(browse())
        """
        command = [sys.executable, "-B", "-W", "ignore", "-c", program, ADDRESSES, self.prefix]
        ended = await asyncio.to_thread(subprocess.run, command, capture_output=True, timeout=120, check=False)
        self.assertEqual((ended.stdout, ended.stderr), (b"child hello\nparent hello\n", b""))
        self.assertEqual((await self.topic.show()).line.subscriptions, 0)
