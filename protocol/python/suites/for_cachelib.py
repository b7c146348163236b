"""A plugin for pytest that puts Trine's backends in the place of `RedisCache`, in the tests of cachelib and Flask-Caching.

It also replaces Flask-Caching's `SimpleCache`, on which the tests of its decorators run. The last line says how many tests have used Trine.
"""

import atexit
import socket
import uuid

import cachelib
import pytest
from flask_caching import backends

import trine.cachelib
import trine.flask

REDIS_PORT = 6360
# Bound but not listening, for the tests that want a server to be unreachable.
closed = socket.socket()
closed.bind(("127.0.0.1", 0))
atexit.register(closed.close)
prefix = ""
used_prefixes = set()


class RedisClient:
    """What their tests do behind the cache's back."""

    def __init__(self, cache):
        self.cache = cache

    def flushdb(self):
        """Each test has its own prefix, so it starts empty."""

    def set(self, key, value):
        cache = self.cache
        return cache._wait(lambda: cache._cache.set(cache._name(key.removeprefix(cache.key_prefix)), value))


class AsRedis:
    def __init__(self, host=None, port=REDIS_PORT, socket_connect_timeout=5, url=None, **options):
        node = "" if port == REDIS_PORT else f"127.0.0.1:{closed.getsockname()[1]}"
        super().__init__(f"trine://{node}?prefix={prefix}", deadline=socket_connect_timeout, **options)
        self._write_client = RedisClient(self)
        used_prefixes.add(prefix)


class ForCachelib(AsRedis, trine.cachelib.TrineCache):
    pass


class ForFlask(AsRedis, trine.flask.TrineCache):
    @classmethod
    def factory(cls, app, config, args, kwargs):
        config.pop("CACHE_REDIS_PORT", None)
        return super().factory(app, config, args, kwargs)


cachelib.RedisCache = ForCachelib
backends.RedisCache = backends.SimpleCache = ForFlask


@pytest.fixture(autouse=True)
def on_trine(request, monkeypatch):
    global prefix
    prefix = f"cachelib-suite-{uuid.uuid4().hex}."
    # The cluster's clock cannot be moved, so a test that moves time gets a node of its own.
    if "clock" in request.fixturenames:
        monkeypatch.setattr(request.getfixturevalue("clock"), "advance", request.getfixturevalue("trine_node").advance)


def pytest_terminal_summary(terminalreporter):
    terminalreporter.write_line(f"{len(used_prefixes)} tests have made a backend of Trine")
