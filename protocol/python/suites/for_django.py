"""The tests that Django has for all cache backends, and those of sessions in a cache. `run` copies this file among them."""

from django.contrib.sessions.backends.cache import SessionStore
from django.test import TestCase, override_settings
from sessions_tests.tests import SessionTestsMixin

from .tests import BaseCacheTests, caches_setting_for_tests

# The cluster drops no key to make room, so the caches that cull are left out, as they are for Redis.
CACHES = caches_setting_for_tests(BACKEND="trine.django.TrineCache", OPTIONS={"prefix": "django-suite:"}, exclude={"cull", "zero_cull"})


@override_settings(CACHES=CACHES)
class Cache(BaseCacheTests, TestCase):
    pass


@override_settings(CACHES=CACHES)
class Sessions(SessionTestsMixin, TestCase):
    backend = SessionStore
