"""A backend for Flask-Caching.

    app.config["CACHE_TYPE"] = "trine.flask.TrineCache"
    app.config["CACHE_TRINE_URL"] = "trine://node1/node2/node3"

It cannot be part of `trine.cachelib`, because Flask-Caching passes no settings to a backend whose path contains `cachelib`.
"""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from typing import Any

try:
    from flask import Flask
    from flask_caching.backends.base import BaseCache
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError("trine.flask needs Flask-Caching: pip install 'trine[flask]'", name=missing.name) from missing

from . import cachelib

URL_SETTING = "CACHE_TRINE_URL"
# The settings that begin so say where a cache is. If one were ignored, the application could connect to another place than it names.
ADDRESS_SETTINGS = ("CACHE_REDIS_", "CACHE_MEMCACHED_", "CACHE_TRINE_")
# The settings of the backends in memory and in files, with the defaults that Flask-Caching fills in.
LOCAL_SETTINGS = {"CACHE_DIR": None, "CACHE_THRESHOLD": 500}


class TrineCache(cachelib.TrineCache, BaseCache):
    """`trine.cachelib.TrineCache`, made from an application's settings. That class describes timeouts, eviction and errors.

    CACHE_TRINE_URL: The URL of the cluster. Without it, the environment names the nodes, as for `trine.connect`.
    CACHE_OPTIONS: Further arguments of `trine.cachelib.TrineCache`, such as `{"deadline": 2}`.

    `CACHE_KEY_PREFIX`, `CACHE_DEFAULT_TIMEOUT`, `CACHE_SERIALIZER` and `CACHE_IGNORE_ERRORS` work as on Redis. A setting that begins with
    `CACHE_REDIS_` or `CACHE_MEMCACHED_` raises `ValueError`, unless it is None or empty. `CACHE_DIR` and `CACHE_THRESHOLD` get a warning.
    """

    # With an empty `CACHE_KEY_PREFIX`, `clear` must still spare the sessions, whose cache usually has no prefix.
    _fallback_key_prefix = "flask_cache_"

    @classmethod
    def factory(cls, app: Flask, config: dict[str, Any], args: list[Any], kwargs: dict[str, Any]) -> TrineCache:
        _check_settings(config)
        arguments = {"key_prefix": config.get("CACHE_KEY_PREFIX"), **kwargs}
        if url := config.get(URL_SETTING):
            if args or "url" in arguments:
                raise ValueError(f"{URL_SETTING} has the URL, so remove it from CACHE_ARGS and CACHE_OPTIONS")
            arguments["url"] = url
        elif not args:
            arguments.setdefault("url", "trine://")
        return cls(*args, **arguments)

    def unlink(self, *keys: str) -> int | None:
        """As with Flask-Caching's backend for Redis, it returns how many of the keys existed, and None for no keys."""
        return self._count_deleted(keys) if keys else None


def _check_settings(config: Mapping[str, Any]) -> None:
    """The messages quote no value, which may be a password."""
    given = [name for name, value in config.items() if name.startswith(ADDRESS_SETTINGS) and value not in (None, "")]
    if unused := sorted(name for name in given if name != URL_SETTING):
        raise ValueError(
            f"trine.flask.TrineCache does not use {', '.join(unused)}: remove that, and name the cluster in {URL_SETTING}, "
            "as in trine://:TOKEN@node1:4101/node2:4101/node3:4101?prefix=shop."
        )
    for name, default in LOCAL_SETTINGS.items():
        if config.get(name, default) != default:
            warnings.warn(f"{name} has no effect on trine.flask.TrineCache: the nodes store values up to their --cache-mb", stacklevel=2)
