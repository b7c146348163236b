"""Each setting and command of Celery on Redis has the same effect on Trine, or is refused."""

from __future__ import annotations

import inspect
import re
import unittest
from datetime import timedelta
from pathlib import Path
from typing import Any

import kombu
from celery import Celery, exceptions  # type: ignore[import-untyped]
from celery.backends import redis as redis_backend  # type: ignore[import-untyped]
from kombu.transport import base, redis, virtual

from tests.frameworks import with_celery
from tests.frameworks.celery_project import WAIT_S, Project, until
from tests.frameworks.with_celery_groups import requests
from trine.celery import Transport
from trine.celery.channel import Channel
from trine.celery.settings import BACKEND_OPTIONS, BACKEND_SETTINGS, TRANSPORT_OPTIONS, check_backend, warn_once
from trine.celery.url import parse
from trine.errors import InvalidArgument

URL = "trine://127.0.0.1"
REFERENCE = Path(__file__).parents[4] / "docs/reference/celery.md"
# What kombu's Redis transport calls only by itself.
INTERNAL = {"conn_or_acquire", "decode_body", "encode_body", "drain_events", "get_table", "message_to_python", "priority", "typeof"}
INTERNAL |= {"maybe_reauth", "maybe_refresh_binding_expiry", "sweep_bindings"}


def names_in(pattern: str, *modules: Any) -> set[str]:
    return {name for module in modules for name in re.findall(pattern, inspect.getsource(module))}


class Lists(unittest.TestCase):
    """These fail when a new release of kombu or Celery adds something."""

    def test_each_transport_option_has_a_rule(self) -> None:
        read = names_in(r"""transport_options\.get\(\s*['"](\w+)""", redis, virtual.base)
        self.assertEqual(read | set(redis.SentinelChannel.from_transport_options), TRANSPORT_OPTIONS.keys())

    def test_each_setting_of_the_backend_has_a_rule(self) -> None:
        options = names_in(r"""transport_options(?:\.get\(|\[)\s*['"](\w+)""", redis_backend)
        self.assertEqual(options | {"global_keyprefix"}, BACKEND_OPTIONS.keys())
        self.assertEqual(names_in(r"\b_get\('(\w+)", redis_backend) | {"result_chord_expires"}, BACKEND_SETTINGS.keys())

    def test_redis_reads_no_other_queue_argument_and_has_no_other_exchange(self) -> None:
        self.assertEqual(names_in(r"""['"](x-[\w-]+)['"]""", redis, virtual.base, virtual.exchange), {"x-expires"})
        self.assertEqual(Transport.implements, redis.Transport.implements)

    def test_each_command_of_a_channel_exists(self) -> None:
        commands = {name for name, _ in inspect.getmembers(redis.Channel, inspect.isfunction) if not name.startswith("_")}
        self.assertEqual({name for name in commands if not hasattr(Channel, name)}, INTERNAL)

    def test_each_option_of_a_redis_url_is_refused(self) -> None:
        """kombu passes them on as arguments of the connection."""
        for name in {*inspect.signature(kombu.Connection).parameters, *names_in(r"'(ssl_\w+)'", redis_backend)}:
            with self.subTest(name), self.assertRaisesRegex(exceptions.ImproperlyConfigured, f"'{name}' is unknown"):
                kombu.Connection(f"{URL}?{name}=1").create_transport()

    def test_the_reference_has_each_name(self) -> None:
        arguments = [argument for argument, _ in base.RABBITMQ_QUEUE_ARGUMENTS.values()]
        documented = [text.replace("*", r"\w+") for text in re.findall(r"`([\w-]+\*?)`", REFERENCE.read_text())]
        names = [*TRANSPORT_OPTIONS, *BACKEND_OPTIONS, *BACKEND_SETTINGS, *arguments]
        self.assertEqual([name for name in names if not any(re.fullmatch(text, name) for text in documented)], [])


class Refusals(unittest.TestCase):
    def test_transport_options(self) -> None:
        cases: list[tuple[str, object]] = [("ack_emulation", False), ("fanout_prefix", "shop"), ("queue_order_strategy", "random")]
        cases += [("priority_steps", steps) for steps in ([], [9, 0], [1, 5], "0369")]
        for name, value in [*cases, ("global_keyprefix", "other.")]:
            with self.subTest(name), self.assertRaisesRegex(exceptions.ImproperlyConfigured, name):
                kombu.Connection(f"{URL}?prefix=shop.", transport_options={name: value}).create_transport()

    def test_a_credential_provider(self) -> None:
        with self.assertRaisesRegex(exceptions.ImproperlyConfigured, "credentials_file"):
            kombu.Connection(URL, credential_provider=object()).create_transport()

    def test_settings_of_the_backend(self) -> None:
        def check(**settings: object) -> None:
            check_backend(Celery(changes=settings, set_as_current=False).conf, parse(URL), 3600)

        check(redis_db=0, redis_socket_keepalive=True, result_chord_expires=timedelta(hours=1))
        refused = {"redis_db": 1, "redis_backend_use_ssl": {"ssl_cert_reqs": 2}, "redis_backend_credential_provider": "shop.Provider"}
        for name, value in {**refused, "result_chord_expires": 3601, "result_failure_expires": 60}.items():
            with self.subTest(name), self.assertRaisesRegex(exceptions.ImproperlyConfigured, name):
                check(**{name: value})


class Effects(with_celery.OwnProject):
    def setUp(self) -> None:
        warn_once.cache_clear()

    def connect(self, project: Project, **options: object) -> Any:
        return project.enter_context(kombu.Connection(project.url, transport_options=options))

    def order_of(self, priorities: list[int], query: str = "", **options: object) -> list[int]:
        project = self.project(query=query, broker_transport_options=options)
        for priority in priorities:
            project.send("echo", priority, priority=priority)
        channel = self.connect(project).default_channel
        return [channel.basic_get("celery").payload[0][0] for _ in priorities]

    def test_priorities_follow_the_options_of_redis(self) -> None:
        self.assertEqual(self.order_of([5, 0, 9], sep=":"), [0, 5, 9])
        self.assertEqual(self.order_of([12, 9, 5, 3, 2, 0], priority_steps=[0, 3, 6, 9]), [2, 0, 5, 3, 12, 9])
        self.assertEqual(self.order_of([5, 0, 9], "&priorities=rabbitmq", queue_order_strategy="priority"), [9, 5, 0])

    def test_other_options_of_redis_keep_the_order_with_a_warning(self) -> None:
        with self.assertLogs("trine.celery") as logs:
            self.assertEqual(self.order_of([5, 0, 9], socket_keepalive=True), [9, 5, 0])
        self.assertRegex("\n".join(logs.output), r"\A.*priorities=redis.*\Z")

    def test_purge_spares_the_tasks_that_are_not_due(self) -> None:
        project = self.project()
        project.send("echo", 1)
        project.send("echo", 2, countdown=3600)
        self.assertEqual((project.app.control.purge(), project.line().delayed), (1, 1))

    def test_a_temporary_queue_on_a_fanout_exchange_ends_with_its_consumer(self) -> None:
        exchange = kombu.Exchange("news", "fanout")
        for lifetime in ({"durable": False}, {"expires": 300}, {"queue_arguments": {"x-expires": 300_000}}):
            project = self.project()
            producer = self.connect(project).Producer(exchange=exchange)
            kombu.Queue("reader", exchange)(producer.channel).declare()  # An earlier version of the program had a durable one.
            with kombu.Connection(project.url) as connection, connection.SimpleQueue(kombu.Queue("reader", exchange, **lifetime)) as queue:
                self.assertRaises(queue.Empty, queue.get, timeout=0.001)
                producer.publish("heard")
                self.assertEqual(queue.get(timeout=WAIT_S).payload, "heard")
            producer.publish("unheard")
            topic = project.t.topic(f"{project.prefix}celery-exchange.news")
            until(lambda: not topic.show().subscriptions)  # noqa: B023
            self.assertEqual(project.t.queue(f"{project.prefix}reader").size(), 0)

    def test_a_durable_receiver_of_events_leaves_no_binding(self) -> None:
        project = self.project(event_queue_durable=True, event_queue_exclusive=False)
        connection = self.connect(project)
        project.app.events.Receiver(connection).queue(connection).declare()
        self.assertEqual(list(connection.default_channel.list_bindings()), [])

    def test_any_other_queue_cannot_expire(self) -> None:
        connection = self.connect(self.project())
        for kind in ("direct", "topic"):
            with self.assertRaisesRegex(exceptions.ImproperlyConfigured, "remove `expires`"):
                kombu.Queue("jobs", kombu.Exchange(kind, kind), "key", expires=60)(connection).declare()

    def test_the_routing_key_of_a_listener_is_a_pattern_if_the_option_says_so(self) -> None:
        project, exchange = self.project(), kombu.Exchange("news", "fanout")

        def first_heard(**options: object) -> object:
            connection = self.connect(project, **options)
            with connection.SimpleQueue(kombu.Queue("reader", exchange, "eu.#", durable=False)) as queue:
                self.assertRaises(queue.Empty, queue.get, timeout=0.001)
                for routing_key in ("us.paid", "eu.paid"):
                    connection.Producer(exchange=exchange).publish(routing_key, routing_key)
                return queue.get(timeout=WAIT_S).payload

        self.assertEqual((first_heard(fanout_patterns=True), first_heard(fanout_patterns=False)), ("eu.paid", "us.paid"))
        with self.assertLogs("trine.celery") as logs:
            self.assertEqual(first_heard(socket_timeout=5), "us.paid")
        self.assertIn("fanout_patterns", logs.output[0])

    def test_a_project_from_redis_is_told_that_a_durable_queue_is_shared(self) -> None:
        connection = self.connect(self.project(query="&priorities=redis"))
        with self.assertLogs("trine.celery") as logs:
            connection.Consumer([kombu.Queue("all", kombu.Exchange("all", "fanout"))], callbacks=[print]).consume()
        self.assertIn("durable=False", logs.output[0])

    def test_an_unrouted_message_goes_to_the_deadletter_queue(self) -> None:
        project = self.project()
        connection = self.connect(project, deadletter_queue="celery")
        kombu.Queue("paid", kombu.Exchange("orders"), "paid")(connection).declare()
        connection.Producer().publish(1, "sent", exchange="orders")
        self.assertEqual(project.queue.size(), 1)

    def test_a_declaration_counts_and_a_deletion_unbinds(self) -> None:
        project, exchange = self.project(), kombu.Exchange("orders")
        channel = self.connect(project).default_channel
        full, empty, other = (kombu.Queue(name, exchange, name)(channel) for name in ("celery", "empty", "other"))
        for queue in (full, empty, other):
            queue.declare()
        project.send("echo", 1)
        self.assertEqual(tuple(full.queue_declare()), ("celery", 1, 0))
        self.assertRaises(InvalidArgument, full.delete, if_unused=True)
        full.delete(if_empty=True)
        empty.delete(if_empty=True)
        self.assertCountEqual([queue for queue, name, _ in channel.list_bindings() if name == "orders"], ["celery", "other"])
        exchange(channel).delete()
        self.assertRaises(kombu.exceptions.ChannelError, exchange(channel).declare, passive=True)
        exchange(channel).declare()
        self.assertEqual(list(channel.list_bindings()), [("celery", "orders", "celery")])
        full.delete()
        self.assertEqual((list(channel.list_bindings()), project.queue.size()), ([], 0))

    def test_a_worker_needs_no_permission_for_the_name_of_its_control_queue(self) -> None:
        project = self.project()
        node = project.app.control.mailbox.Node("any@name", channel=self.connect(project).default_channel)
        with requests(project) as seen:
            node.Consumer()
        self.assertEqual([request for request in seen if "any@name" in getattr(request, "queue", "")], [])

    def test_recover_returns_what_is_not_acknowledged(self) -> None:
        project = self.project()
        project.send("echo", 1)
        channel = self.connect(project).default_channel
        self.assertIsNotNone(channel.basic_get("celery"))
        channel.basic_recover(requeue=True)
        self.assertEqual(until(project.queue.size), 1)
