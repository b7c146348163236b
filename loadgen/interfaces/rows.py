"""The table of what is measured. A row has Trine's side, and the same work with a peer."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

SMALL, MIDDLE, LARGE = 200, 4 << 10, 256 << 10
SIZE_NAMES = {SMALL: "200B", MIDDLE: "4K", LARGE: "256K"}
# Many callers come first, because they warm up a compiler such as V8's for the lone one.
MANY_AND_ONE = (32, 1)
LINES = 50_000
BACKUP_MB = 50


@dataclass(frozen=True)
class Side:
    driver: str
    """`ts`, `go`, `py`, or `cli` for commands."""
    op: str
    """The operation in that driver. Its name begins with `redis_` if it runs on Redis."""
    shape: str = "order"
    size: int = SMALL
    callers: int = 1
    units: int = 1
    """What one operation counts for, such as the jobs of a batch or the steps of a workflow."""

    @property
    def is_on_redis(self) -> bool:
        return self.op.startswith("redis_")


@dataclass(frozen=True)
class Row:
    name: str
    own: Side
    peer_name: str
    peer: Side


def _grid(
    name: str, own: Side, peer_name: str, peer_op: str = "", *, sizes: tuple[int, ...] = (SMALL,), callers: tuple[int, ...] = MANY_AND_ONE
) -> Iterator[Row]:
    """A row for each size and number of callers. By default, the peer's operation has the same name after `redis_`."""
    for size in sizes:
        for count in callers:
            side = replace(own, size=size, callers=count)
            yield Row(f"{name} {SIZE_NAMES[size]} x{count}", side, peer_name, replace(side, op=peer_op or f"redis_{own.op}"))


def _other_payloads(driver: str, op: str, peer_name: str) -> Iterator[Row]:
    name = f"{driver} {op.replace('_', ' ')}"
    yield from _grid(name, Side(driver, op), peer_name, sizes=(MIDDLE,), callers=(32,))
    for shape in ("text", "numbers"):
        yield from _grid(f"{name} {shape}", Side(driver, op, shape), peer_name, sizes=(LARGE,), callers=(32,))


def _rest_client(driver: str, peer: str) -> Iterator[Row]:
    """The packages for TypeScript and Go have the same rows."""
    yield from _grid(f"{driver} send", Side(driver, "send"), peer, sizes=(SMALL, LARGE))
    yield from _other_payloads(driver, "send", peer)
    yield from _grid(f"{driver} burst of 1,000", Side(driver, "burst", units=1000), peer, callers=(1,))
    yield from _grid(f"{driver} sendMany of 1,000", Side(driver, "send_many", units=1000), peer, callers=(1,))
    yield from _grid(f"{driver} worker", Side(driver, "worker"), peer, sizes=(SMALL, LARGE))
    yield from _grid(f"{driver} send and result", Side(driver, "result"), peer)
    yield from _grid(f"{driver} lock", Side(driver, "lock"), peer)
    yield from _grid(f"{driver} cache put", Side(driver, "put"), peer, sizes=(SMALL, LARGE))
    yield from _grid(f"{driver} cache get", Side(driver, "get"), peer, sizes=(SMALL, LARGE))
    yield from _grid(f"{driver} near get", Side(driver, "near"), peer, "redis_get")


def _python() -> Iterator[Row]:
    yield from _grid("py send dataclass", Side("py", "send"), "redis-py")
    yield from _grid("py send dataclass", Side("py", "send"), "redis-py", sizes=(LARGE,), callers=(1,))
    yield from _grid("py send pydantic", Side("py", "send", "model"), "redis-py", sizes=(SMALL, LARGE), callers=(1,))
    yield from _grid("py async send", Side("py", "async_send"), "bullmq")
    yield from _grid("py async send", Side("py", "async_send"), "bullmq", sizes=(LARGE,), callers=(32,))
    yield from _other_payloads("py", "async_send", "bullmq")
    yield from _grid("py send and result", Side("py", "result"), "redis-py")
    yield from _grid("py lock", Side("py", "lock"), "redis-py")
    yield from _grid("py near get", Side("py", "near"), "redis-py", "redis_get")
    yield from _grid("py async near get", Side("py", "async_near"), "redis-py", "redis_async_get")
    yield from _grid("py cached", Side("py", "cached"), "redis-py", sizes=(SMALL, LARGE), callers=(1,))
    yield from _grid("py cached miss", Side("py", "cached_miss"), "redis-py", callers=(1,))


def _worker_processes() -> Iterator[Row]:
    yield Row("py worker, 2 x 8 threads", Side("py", "thread_worker"), "dramatiq", Side("py", "redis_dramatiq_worker"))
    for language, op in (("py", "async_worker"), ("rust", "rust_worker")):
        plain = Side("py", op)
        yield Row(f"{language} worker x32", plain, "no history", Side("py", f"{op}_without_history"))
        yield Row(f"{language} worker with results x32", Side("py", f"{op}_with_results"), "no results", plain)


def _frameworks() -> Iterator[Row]:
    for method in ("get", "get_miss", "get_many", "set", "incr"):
        yield from _grid(f"django {method}", Side("py", f"django_{method}", "text"), "RedisCache")
    for method in ("get", "set"):
        yield from _grid(f"django {method}", Side("py", f"django_{method}", "text"), "RedisCache", sizes=(LARGE,), callers=(1,))
    group_send = Side("py", "group_send", "text")
    yield from _grid("channels group_send", group_send, "channels_redis")
    yield from _grid("channels group_send", group_send, "channels_redis", sizes=(LARGE,), callers=(1,))
    yield from _grid("channels group of 100", Side("py", "group_of_100", "text"), "channels_redis", callers=(1,))


def _plain_http() -> Iterator[Row]:
    for op in ("send", "put", "get"):
        yield from _grid(f"rest /v1 {op}", Side("py", f"rest_{op}"), "native", f"native_{op}")
        yield from _grid(f"rest /v1 {op}", Side("py", f"rest_{op}"), "native", f"native_{op}", sizes=(LARGE,), callers=(32,))
    yield from _grid("rest /v1 send-batch", Side("py", "rest_batch", units=250), "native", "native_batch", callers=(1,))
    for path, op, native in (("/enqueue", "enqueue", "send"), ("/cache/read", "read", "get"), ("/lock", "lock", "lock")):
        yield from _grid(f"rest {path}", Side("py", f"rest_{op}"), "native", f"native_{native}", callers=(32,))


def _workflows() -> Iterator[Row]:
    """A long workflow should cost no more for each part than a short one."""
    for kind, count in (("steps", 900), ("calls", 200), ("calls", 5000)):
        yield Row(f"flow of {count} {kind}", Side("py", kind, units=count), f"10 {kind}", Side("py", kind, units=10))
    for count in (100, 2000):
        yield Row(f"flow join of {count}", Side("py", "join", units=count), "plain jobs", Side("py", "plain_jobs", units=count))
    for count in (100, 100_000):
        yield Row(f"flow map of {count}", Side("py", "mapping", units=count), "plain jobs", Side("py", "plain_jobs", units=count))
    # Each event waits until the reader has the one before, so the time of an operation is that from `emit` to the reader.
    yield from _grid("flow emit to reader", Side("py", "emit"), "redis-py", callers=(1,))


def _commands() -> Iterator[Row]:
    def row(name: str, op: str, peer_name: str, peer_op: str = "", *, size: int = SMALL, units: int = 1) -> Row:
        own = Side("cli", op, size=size, units=units)
        return Row(name, own, peer_name, replace(own, op=peer_op or f"redis_{op}"))

    yield row("py import", "import", "redis-py")
    yield row("py first send", "first_send", "redis-py")
    yield row("cli queue push 200B", "push", "redis-cli")
    yield row("cli queue push --lines, 50,000", "push_lines", "redis-cli --pipe", units=LINES)
    yield row("cli queue pull --ack, 250", "pull", "redis-cli", units=250)
    yield row("cli queue pull --ack, 50,000", "pull", "redis-cli", units=LINES)
    yield row("cli cache put 200B", "put", "redis-cli")
    yield row("cli cache put 256K", "put", "redis-cli", size=LARGE)
    yield row("cli job search, a job", "search", "grep -i", "grep", units=30_000)
    yield row("cli backup, a MB", "backup", "cp, sync", "copy", units=BACKUP_MB)
    yield row("cli backup --compress, a MB", "compress", "gzip -1", "gzip", units=BACKUP_MB)
    yield row("cli restore, a MB", "restore", "3 cp, sync", "copy_thrice", units=BACKUP_MB)


ROWS = [
    *_rest_client("ts", "node-redis"),
    *_rest_client("go", "redigo"),
    *_python(),
    *_worker_processes(),
    *_frameworks(),
    *_plain_http(),
    *_workflows(),
    *_commands(),
]
