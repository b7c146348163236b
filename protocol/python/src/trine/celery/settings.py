"""Everything that an application can set for Celery on Redis, and what becomes of it here.

A setting either has the same effect, or is refused with what to do. One whose purpose Trine meets anyway is accepted, so that an application
can move by its URLs alone. A test holds these tables against the installed kombu and Celery, and against the reference.
"""

from __future__ import annotations

import bisect
import functools
import os
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from celery.exceptions import ImproperlyConfigured  # type: ignore[import-untyped]

from .. import wire
from .process import LOG
from .url import Url, parse, wrong_url

QUEUE_ORDERS = ("round_robin", "priority", "sorted")


class Rule(NamedTuple):
    """`effect` says why a setting is accepted. If `refuses` is true of its value, `remedy` says what to do."""

    effect: str
    refuses: Callable[[Any], bool] = lambda _: False
    remedy: str = ""


def _is_no_duration(seconds: Any) -> bool:
    return not isinstance(seconds, (int, float)) or not seconds >= 1


def _are_no_steps(steps: Any) -> bool:
    is_numbers = isinstance(steps, (list, tuple, range)) and all(isinstance(step, int) for step in steps)
    return not (is_numbers and steps and steps[0] == 0 and list(steps) == sorted(steps))


SAME = Rule("has the same effect")
OF_CONNECTIONS = Rule("the client connects, times out, checks its nodes and fails over by itself")
OF_STORAGE = Rule("only names or encodes what Redis stores")
OF_RESTORING = Rule("the cluster returns a message as soon as its visibility timeout ends")
OF_ADDRESS = Rule("the URL has the nodes and the token")
PROVIDER = Rule("", bool, "remove it, and add credentials_file=PATH or a token to the URL")

TRANSPORT_OPTIONS: dict[str, Rule] = {
    "visibility_timeout": Rule(SAME.effect, _is_no_duration, "give a number of seconds, at least 1, or leave it out"),
    "queue_order_strategy": Rule(SAME.effect, lambda order: order not in QUEUE_ORDERS, "use round_robin, priority or sorted"),
    "priority_steps": Rule(SAME.effect, _are_no_steps, "give a list of whole numbers that rises from 0"),
    "ack_emulation": Rule(
        "Trine has acknowledgements", lambda is_on: not is_on, "remove it. A task without acks_late never starts twice on Trine"
    ),
    "fanout_prefix": Rule(
        "the URL's prefix keeps broadcasts apart", lambda prefix: prefix is not True, "remove it, and add prefix=TEXT to the URL if need be"
    ),
    **dict.fromkeys(("global_keyprefix", "deadletter_queue", "fanout_patterns"), SAME),
    **dict.fromkeys(("sep", "body_encoding", "unacked_key", "unacked_index_key", "unacked_mutex_key"), OF_STORAGE),
    **dict.fromkeys(("unacked_mutex_expire", "unacked_restore_limit", "unacked_restore_interval", "unacked_restore_throttle"), OF_RESTORING),
    **dict.fromkeys(("socket_timeout", "socket_connect_timeout", "socket_keepalive", "socket_keepalive_options"), OF_CONNECTIONS),
    **dict.fromkeys(("max_connections", "health_check_interval", "reauth_check_interval", "retry_on_timeout"), OF_CONNECTIONS),
    **dict.fromkeys(("master_name", "min_other_sentinels", "sentinel_kwargs", "sentinel_fanout_compat"), OF_CONNECTIONS),
    "polling_interval": Rule("a message reaches a waiting worker at once"),
    "client_name": Rule("the console lists a worker by its own name"),
}
# Celery's manual sets up priorities on Redis with these. The other options may differ between producers and workers, which have to agree.
PRIORITY_OPTIONS = {"priority_steps", "queue_order_strategy", "sep"}
# Other brokers, or Trine's own manual, have these too.
COMMON_OPTIONS = {"visibility_timeout", "global_keyprefix", "polling_interval", "body_encoding", "deadletter_queue"}

BACKEND_OPTIONS: dict[str, Rule] = {
    "global_keyprefix": SAME,
    "result_chord_ordered": Rule("a callback always gets the results in the order of the header"),
    **dict.fromkeys(("retry_policy", "additional_connection_errors", "master_name", "min_other_sentinels", "sentinel_kwargs"), OF_CONNECTIONS),
}

BACKEND_SETTINGS: dict[str, Rule] = {
    "result_failure_expires": Rule("", lambda _: True, "remove it, since all results expire after result_expires"),
    "redis_backend_credential_provider": PROVIDER,
    **dict.fromkeys(("redis_host", "redis_port", "redis_username", "redis_password"), OF_ADDRESS),
    **dict.fromkeys(("redis_max_connections", "redis_socket_timeout", "redis_socket_connect_timeout", "redis_client_name"), OF_CONNECTIONS),
    **dict.fromkeys(("redis_socket_keepalive", "redis_retry_on_timeout", "redis_backend_health_check_interval"), OF_CONNECTIONS),
    # `check_backend` compares these with the URL, or with the lifetime of a chord.
    **dict.fromkeys(("redis_db", "redis_backend_use_ssl", "result_chord_expires"), SAME),
}


def _check(rules: Mapping[str, Rule], settings: Any) -> None:
    for name, rule in rules.items():
        value = settings.get(name)
        if value is not None and rule.refuses(value):
            raise ImproperlyConfigured(f"Trine cannot keep the setting {name} = {value!r}: {rule.remedy}")


def _has_tls(url: Url) -> bool:
    return bool(url.tls_dir or os.environ.get("TRINE_TLS_DIR"))


def check_backend(conf: Any, url: Url, chord_ttl_s: float) -> None:
    """Raises `ImproperlyConfigured` for a setting of the Redis backend that cannot be kept. `chord_ttl_s` is 0 for no expiry."""
    _check(BACKEND_SETTINGS, conf)
    if conf.get("redis_backend_use_ssl") and not _has_tls(url):
        raise wrong_url("redis_backend_use_ssl is set, but TLS needs tls_dir")
    if conf.get("redis_db") and not url.prefix:
        raise ImproperlyConfigured("Trine cannot keep the setting redis_db: remove it, and add prefix=TEXT to the backend's URL")
    if (expires := conf.get("result_chord_expires")) is not None and chord_ttl_s:
        asked_s = expires.total_seconds() if hasattr(expires, "total_seconds") else expires
        if not 0 < asked_s <= chord_ttl_s:
            remedy = "remove it, and raise result_expires if a chord has to wait for more than 30 days"
            raise ImproperlyConfigured(f"Trine cannot keep the setting result_chord_expires = {expires!r}: {remedy}")


@functools.lru_cache(maxsize=1000)
def warn_once(warning: str) -> None:
    LOG.warning("%s", warning)


class Settings(NamedTuple):
    """What the URL and the transport options of a connection ask for."""

    url: Url
    visibility_s: float | None = None
    queue_order: str = "round_robin"
    priority_steps: tuple[int, ...] = ()
    unrouted_queue: str = ""
    """Gets the messages for which an exchange has no queue."""
    fanout_patterns: bool | None = None
    """Whether a listener on a fanout exchange gets only the messages that match its routing key. None if the application has not said."""
    is_from_redis: bool = False
    """Whether anything shows that the application was written for Redis."""

    @classmethod
    def of(cls, client: Any) -> Settings:
        """Raises `ImproperlyConfigured` for what cannot be kept."""
        options = client.transport_options
        _check(TRANSPORT_OPTIONS, options)
        url = _url_of(client)
        # Projects on Redis set the timeout to days, to outlast their countdowns.
        visibility_s = options.get("visibility_timeout") and min(options["visibility_timeout"], wire.VISIBILITY_MS_MAX / 1000)
        has_redis_options = bool(options.keys() & (TRANSPORT_OPTIONS.keys() - COMMON_OPTIONS))
        return cls(
            url,
            visibility_s,
            options.get("queue_order_strategy") or "round_robin",
            tuple(options.get("priority_steps") or ()),
            options.get("deadletter_queue") or "",
            options.get("fanout_patterns"),
            url.priorities == "redis" if url.priorities else has_redis_options,
        )

    def step_of(self, priority: int) -> int:
        """Rounds a priority down, as Redis does."""
        steps = self.priority_steps
        return steps[bisect.bisect(steps, priority) - 1] if steps else priority


def _url_of(client: Any) -> Url:
    if len(client.alt) > 1:
        raise wrong_url("one URL names all nodes, and the client fails over by itself")
    options = client.transport_options
    key_prefix = options.get("global_keyprefix") or ""
    url = parse(client.hostname or "", key_prefix, client.password or "")
    if client.ssl and not _has_tls(url):
        raise wrong_url("broker_use_ssl is set, but TLS needs tls_dir")
    if getattr(client, "credential_provider", None):
        raise ImproperlyConfigured(f"Trine cannot keep the setting credential_provider: {PROVIDER.remedy}")
    if not url.prefix.startswith(key_prefix):
        raise ImproperlyConfigured(f"the URL has the prefix '{url.prefix}', and global_keyprefix is '{key_prefix}': remove one of them")
    return url._replace(priorities=url.priorities or ("redis" if PRIORITY_OPTIONS & options.keys() else ""))
