"""One URL serves Celery, Django's cache and the channel layer."""

from __future__ import annotations

import unittest
import uuid

from asgiref.sync import async_to_sync
from celery import Celery  # type: ignore[import-untyped]

import trine.celery
import trine.sync
from tests.cluster import ADDRESSES, needs_nodes
from trine.channels import TrineChannelLayer
from trine.django import TrineCache


@needs_nodes
class OneUrl(unittest.TestCase):
    def test_all_names_have_its_prefix_and_clear_spares_the_others(self) -> None:
        prefix = f"url-{uuid.uuid4().hex[:8]}."
        url = f"trine://{ADDRESSES.replace(',', '/')}?prefix={prefix}&priorities=redis"
        t = trine.sync.connect(ADDRESSES)
        self.addCleanup(t.close)
        self.addCleanup(t.cache.delete_prefix, prefix)
        apps = [Celery(broker=url + end, backend=url + end, set_as_current=False) for end in ("", "/1")]
        caches = [TrineCache(url + end, {}) for end in ("", "/1")]
        layers = [TrineChannelLayer(hosts=[url + end]) for end in ("", "/1")]
        for number, (app, cache, layer) in enumerate(zip(apps, caches, layers)):
            self.addCleanup(app.close)
            self.addCleanup(async_to_sync(layer.close))
            app.backend.store_result("id", number, "SUCCESS")
            app.send_task("job", ignore_result=True)
            cache.set("key", number)
            async_to_sync(layer.group_add)("group", "worker")

        caches[0].clear()

        self.assertEqual([cache.get("key") for cache in caches], [None, 1])
        self.assertEqual([app.backend.get_result("id") for app in apps], [0, 1])
        self.assertEqual([len(t.queue(prefix + name).get_many(9, wait=0)) for name in ("celery", "db1.celery")], [1, 1])
        starts = {key.removeprefix(prefix).partition(".{")[0] for key in t.cache.keys(prefix)}
        self.assertLessEqual({"channels.asgi", "channels.asgi-1", "django-1::1:key"}, starts)
