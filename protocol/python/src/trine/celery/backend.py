"""Celery's result backend, in Trine's cache.

Each result is a key, and a caller that waits watches that key. `chords` counts the members of a chord, and the member that completes it
sends the callback. If the cache is full, a worker does not fail its task: it hands the write to `Postponed`, which calls `_apply` later.
"""

from __future__ import annotations

import itertools
import math
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from celery import exceptions, states  # type: ignore[import-untyped]
from celery.backends.base import KeyValueStoreBackend  # type: ignore[import-untyped]
from celery.result import GroupResult, allow_join_result  # type: ignore[import-untyped]
from kombu import serialization
from kombu.utils import json

from .. import wire
from .._deliveries.outages import RETRY_S, lacks_room
from .._runtime.portal import PORTAL
from ..errors import ConditionFailed, InvalidArgument, NotDone, TrineError, Unknown
from .channel import SEND_IDS
from .chords import Chord, Complete
from .failures import as_operational
from .handover import BYTES_MAX, OUTBOX, ResultWrite, is_unobserved
from .postponed import Postponed, Write
from .process import HAS_SHORT_DEADLINE, IS_CANCELLING, LOG, WORKER, caller_of, run_unless_full
from .send_ids import KEEP_SHARED_S, SendId, borrow
from .settings import check_backend
from .shortcut import shortcut_of
from .store import Store, write_request
from .url import parse, with_token

A = TypeVar("A")
Meta = dict[str, Any]

# A chord's keys are deleted at its end. They must outlast its slowest member, however soon results expire.
CHORD_S_MIN = 30 * 86_400
INTERVAL_S = 0.5
# The option of a callback by which a member knows that its addition to the chord was postponed.
ADDED_OPTION = "trine_added"
# Where the deduplication ids of a chord's errbacks begin, after those of its callback.
FIRST_ERRBACK = 2**31


class Backend(KeyValueStoreBackend):  # type: ignore[misc]
    """The result backend for `trine://` URLs."""

    supports_autoexpire = True
    supports_native_join = True
    supports_result_compression = True

    def __init__(self, app: Any, url: str | None = None, **options: Any) -> None:
        self._url = parse(url or "")
        self.task_keyprefix = f"{self._url.prefix}celery-task-meta-"
        self.group_keyprefix = f"{self._url.prefix}celery-taskset-meta-"
        self.chord_keyprefix: Any = f"{self._url.prefix}celery-chord:"
        super().__init__(app, url=url, **options)
        check_backend(app.conf, self._url, self._chord_ttl_s)
        self._store = Store(caller_of(self._url))
        self._last_state: tuple[str, wire.Version | None] = ("", None)
        """The key of the last state that this thread has stored, and its version if the next state may simply replace it."""
        self._unwritten: dict[str, list[Write]] = {}
        """For each chord, the postponed changes that this thread's next change must not overtake."""
        # A callback needs the routes of its application. Those that share a prefix differ in their default queue.
        name = f"results.{app.conf.task_default_queue}"
        self.postponed = Postponed(self._url, name, lambda write, *_: self._apply(write), needs_history=False)

    def __reduce__(self) -> Any:
        return super().__reduce__((), {"url": self.url, "expires": self.expires})

    def as_uri(self, include_password: bool = False) -> str:
        return with_token(self.url, "**") if self._url.credentials and not include_password else str(self.url)

    def exception_safe_to_retry(self, exc: Exception) -> bool:
        return isinstance(exc, (NotDone, Unknown))

    def _run(self, work: Callable[..., Awaitable[A]], *args: Any, **kwargs: Any) -> A:
        try:
            return run_unless_full(self._store.caller, partial(work, *args, **kwargs))
        except (NotDone, Unknown) as error:
            if lacks_room(error):
                raise
            raise as_operational(error) from error

    @property
    def _ttl_s(self) -> float:
        return float(self.expires or 0)

    def _apply(self, write: Write) -> None:
        """Makes a postponed write: changes of a chord, or a result that has not expired meanwhile."""
        if "chord" in write:
            for change in write["changes"]:
                self._apply_to_chord(write["chord"], change, is_late=True)
        elif not self._ttl_s or time.time() < write["ended"] + self._ttl_s:
            self._run(self._replace_unless_successful, write["key"], write["value"])

    # Results.

    def get(self, key: bytes) -> bytes | None:
        return self._run(self._store.get, key.decode())

    def mget(self, keys: Iterable[bytes]) -> list[bytes | None]:
        return self._run(self._store.get_many, [key.decode() for key in keys])

    def set(self, key: bytes, value: str | bytes) -> None:
        self._run(self._store.put, key.decode(), _bytes(value), self._ttl_s)

    def delete(self, key: bytes) -> None:
        self._run(self._store.delete, key.decode())

    def mark_as_done(self, task_id: str, result: Any, request: Any = None, *args: Any, **kwargs: Any) -> None:
        outbox = OUTBOX.get()
        if not outbox or outbox.task_id != task_id or time.monotonic() > outbox.closes_at:
            super().mark_as_done(task_id, result, request, *args, **kwargs)
            return
        # A task may also call this itself, and then rely on the result being stored.
        is_final = sys._getframe(1).f_globals["__name__"] == "celery.app.trace"  # noqa: SLF001
        outbox.is_open = is_final and is_unobserved(self.app.current_worker_task, request)
        try:
            super().mark_as_done(task_id, result, request, *args, **kwargs)
        finally:
            outbox.is_open = False

    def _store_result(self, task_id: str, result: Any, state: str, traceback: str | None = None, request: Any = None, **_: object) -> Any:
        """Stores a task's state, unless it has succeeded already.

        A task may run twice. Celery's own backends read and then write, so one run's failure can overwrite a success that the other has
        stored in between. Here each write is conditional: on the key's absence, or on the version that was read.
        """
        if IS_CANCELLING.get():
            return result  # The cluster is probably out of reach, and the state `RETRY` could later replace that of the next run.
        meta = self._get_result_meta(result=result, state=state, traceback=traceback, request=request)
        meta["task_id"] = task_id
        key = self.get_key_for_task(task_id).decode()
        value = _bytes(self.encode(meta))
        if len(key.encode()) > wire.KEY_BYTES_MAX:
            raise InvalidArgument(f"the task's id is too long: with its prefix, it may have {wire.KEY_BYTES_MAX} bytes")
        last_key, last_version = self._last_state
        write = ResultWrite(key, value, last_version if key == last_key else "Absent")
        self._last_state = (key, None)
        outbox = OUTBOX.get()
        if outbox and outbox.is_open and write.only_if and len(value) <= BYTES_MAX:
            outbox.write = write
        elif version := self._try_in_this_thread(write):
            self._last_state = (key, None if state == states.SUCCESS else version)
        else:
            self._store_state(write, state)
        return result

    def _try_in_this_thread(self, write: ResultWrite) -> wire.Version | None:
        if not write.only_if or len(write.value) > wire.VALUE_BYTES_MAX:
            return None
        written = shortcut_of(self._url).answer_to(write_request(write.key, write.value, self._ttl_s, write.only_if))
        version: wire.Version | None = written and written.results[0]["Ok"].version
        return version

    def _store_state(self, write: ResultWrite, state: str) -> None:
        try:
            self._run(self._write_or_replace, write)
        except TrineError as error:
            if not (WORKER.pid and lacks_room(error)):
                raise
            if state in states.READY_STATES:
                self.postponed.add("results", {"key": write.key, "value": write.value, "ended": time.time()}, error)
            else:  # If this state were postponed, it could replace a newer one.
                LOG.warning("the state %s is not stored in '%s': %s", state, write.key, error)

    def store_final(self, write: ResultWrite) -> None:
        """Stores a success that the pool has handed over, however long that takes."""
        self._store_state(write, states.SUCCESS)

    async def try_to_store(self, writes: Sequence[ResultWrite]) -> list[bool]:
        """Tries such successes in one request, and returns for each whether it is certainly stored."""
        puts = [put for write in writes for put in write_request(write.key, write.value, self._ttl_s, write.only_if).writes]
        before = HAS_SHORT_DEADLINE.set(True)
        try:
            written = await self._store.caller.call(wire.WriteKeys(puts), anywhere=True)
        except TrineError:
            return [False] * len(writes)
        finally:
            HAS_SHORT_DEADLINE.reset(before)
        return ["Ok" in outcome for outcome in written.results]

    async def _write_or_replace(self, write: ResultWrite) -> None:
        if write.only_if:
            with suppress(ConditionFailed):
                await self._store.put(write.key, write.value, self._ttl_s, write.only_if)
                return
        await self._replace_unless_successful(write.key, write.value)

    async def _replace_unless_successful(self, key: str, value: bytes) -> None:
        while True:
            got = await self._store.cache.read(key)
            if got.value and self.decode(got.value)["status"] == states.SUCCESS:
                return
            with suppress(ConditionFailed):
                await self._store.put(key, value, self._ttl_s, "Absent" if got.value is None else got.version)
                return

    # Waiting.

    def wait_for_pending(self, result: Any, callback: Any = None, propagate: bool = True, **options: Any) -> Any:
        for _, meta in self.get_many([result.id], **options):
            # A failed parent has the original exception, where this result may have only a `ChordError`.
            if on_interval := options.get("on_interval"):
                on_interval()
            result._maybe_set_cache(meta)  # noqa: SLF001 - how every backend of Celery completes a result
        return result.maybe_throw(propagate=propagate, callback=callback)

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = None,
        on_message: Callable[[Meta], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        max_iterations: int | None = None,
        READY_STATES: frozenset[str] = states.READY_STATES,
        **_: object,
    ) -> Iterator[tuple[str, Meta]]:
        """Yields each result when it is ready. It watches one unfinished task, and reads the others whenever that wait ends."""
        until = math.inf if timeout is None else time.monotonic() + timeout
        keys = {task_id: self.get_key_for_task(task_id).decode() for task_id in task_ids}
        seen: dict[str, bytes] = {}
        for iteration in itertools.count(1):
            values, outage = [], None
            try:
                values = PORTAL.wait(self._store.get_many(list(keys.values())))
            except (NotDone, Unknown) as error:
                if max_iterations:
                    raise as_operational(error) from error
                outage = error
            for task_id, value in zip(list(keys), values):
                if value is None or value == seen.get(task_id):
                    continue
                meta = self.decode_result(value)
                if on_message:
                    on_message(meta)
                if meta["status"] in READY_STATES:
                    del keys[task_id]
                    yield task_id, meta
                else:
                    seen[task_id] = value
            if not keys or iteration == max_iterations:
                return
            if on_interval:
                on_interval()
            left_s = until - time.monotonic()
            if left_s <= 0:
                raise exceptions.TimeoutError("The operation timed out.") from outage
            watched = next(reversed(keys))
            try:
                PORTAL.wait(self._await_change(keys[watched], seen.get(watched), min(left_s, interval or INTERVAL_S)))
            except (NotDone, Unknown):
                time.sleep(min(left_s, RETRY_S))

    async def _await_change(self, key: str, seen: bytes | None, wait_s: float) -> None:
        got = await self._store.cache.read(key)
        if got.value in (seen, None):
            await self._store.cache.changed(key, got, wait=wait_s)

    # Chords.

    @property
    def _chord_ttl_s(self) -> float:
        return self._ttl_s and max(self._ttl_s, CHORD_S_MIN)

    def _chord(self, group_id: str) -> Chord:
        return Chord(self._store, self.chord_keyprefix.decode(), group_id, self._chord_ttl_s)

    def apply_chord(self, header_result_args: Sequence[Any], body: Any, **_: object) -> None:
        """The members report as a flat list, so a header with groups in it has to be stored for its shape."""
        group_id, results = header_result_args
        self._run(self._chord(group_id).begin)
        # Anything else is a generator, which must not be run to its end before the first member is sent.
        if type(results) in (list, tuple) and any(isinstance(result, GroupResult) for result in results):
            header = self.encode({"result": self.app.GroupResult(group_id, results).as_tuple()})
            self._change_chord(group_id, {"header": _bytes(header)})

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        self._change_chord(group_id, {"size": chord_size})

    def add_to_chord(self, chord_id: str, result: Any) -> None:
        self._change_chord(chord_id, {"added": str(result.id)})
        task = self.app.current_task
        if chord_id in self._unwritten and task and task.request.chord:
            # The new member could finish first, and count in place of another. So the option makes it repeat the postponed addition. Its
            # signature already refers to this very callback, and the running task goes on with a copy.
            callback, task.request.chord = task.request.chord, dict(task.request.chord)
            callback["options"] = {**callback["options"], ADDED_OPTION: str(result.id)}

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: object) -> None:
        if not request.group or not request.id:
            return
        if added := request.chord and request.chord.get("options", {}).get(ADDED_OPTION):
            self._change_chord(request.group, {"added": added})
        encoded_result = self.encode_result(result, state)
        outcome = {"id": request.id, "index": request.group_index, "ended": time.time(), "status": state, "result": encoded_result}
        change = {"member": str(request.id), "outcome": _bytes(self.encode(outcome)), "state": state, "callback": request.chord}
        self._change_chord(request.group, change)

    def _change_chord(self, group_id: str, change: Write) -> None:
        """Applies or postpones a change: a dictionary with `header`, `size`, `added` (a new member) or `member` (a finished one)."""
        changes = [*self._unwritten.pop(group_id, []), change]
        try:
            for each in changes:
                self._apply_to_chord(group_id, each, is_late=False)
        except TrineError as error:
            if not (WORKER.pid and lacks_room(error)):
                raise
            if "callback" in change:
                change["callback"] = self._pack(change["callback"])
            can_complete = "member" in change or "size" in change
            if not can_complete:
                self._unwritten[group_id] = changes
            self.postponed.add("chords", {"chord": group_id, "changes": changes if can_complete else [change]}, error)

    def _apply_to_chord(self, group_id: str, change: Write, *, is_late: bool) -> None:
        """is_late: The change was postponed, so its callback is packed, and all members may have finished meanwhile."""
        chord = self._chord(group_id)
        if "header" in change:
            self._run(self._store.put, self.get_key_for_group(group_id).decode(), change["header"], self._chord_ttl_s)
        elif "added" in change:
            self._run(chord.add, change["added"])
        elif "member" in change:
            callback = self._unpack(change["callback"]) if is_late else change["callback"]
            is_success = change["state"] == states.SUCCESS
            if complete := self._run(chord.finish, change["member"], change["outcome"], partial(self._pack, callback), is_success=is_success):
                self._end_chord(group_id, callback, complete)
        elif not is_late:
            self._run(chord.set_size, change["size"])
        elif found := self._run(chord.set_size_late, change["size"]):
            complete, packed = found
            self._end_chord(group_id, self._unpack(packed), complete)

    @property
    def _accepted_for_tasks(self) -> Any:
        return serialization.prepare_accept_content(self.app.conf.accept_content)

    def _pack(self, callback: Any) -> bytes:
        """A callback has come in a task's message, so the serializer of results may not be able to encode it."""
        may_be_pickled = "application/x-python-serialize" in self._accepted_for_tasks
        return _bytes(json.dumps(serialization.dumps(dict(callback), "pickle" if may_be_pickled else self.app.conf.task_serializer)))

    def _unpack(self, packed: bytes) -> Any:
        content_type, encoding, payload = json.loads(packed)
        return serialization.loads(payload, content_type, encoding, accept=self._accepted_for_tasks)

    def _end_chord(self, group_id: str, callback: Any, complete: Complete) -> None:
        """Sends the callback, or the errbacks if a member has failed. A failed chord is kept, so that a redrive can complete it."""
        has_failed = any(self.decode(outcome)["status"] in states.PROPAGATE_STATES for outcome in complete.outcomes)
        if has_failed and complete.has_failed_before:
            return
        chord = self._chord(group_id)
        with borrow(KEEP_SHARED_S) as proposed:
            send_id = self._run(chord.agree_on_id, complete.run, "errbacks" if has_failed else "callback", proposed)
            if not send_id:
                return
            self._call_back(group_id, self.app.signature(callback), complete, send_id)
        header_key = self.get_key_for_group(group_id)
        if header := self.get(header_key):
            self.set(header_key, header)  # From now on, it expires like a result.
        if not has_failed:
            self._run(chord.remove)
        elif latest := self._run(chord.keep_failed, self._ttl_s):
            # A redriven member may have succeeded while this process was the sender, and has then left the callback to it.
            self._end_chord(group_id, callback, latest)

    def _call_back(self, group_id: str, callback: Any, complete: Complete, send_id: SendId) -> None:
        # If this process dies before the chord is removed, its member runs again and repeats these sends.
        before = SEND_IDS.set(send_id.series())
        try:
            callback.delay(self._results(group_id, complete))
        except Exception as error:  # noqa: BLE001 - it becomes the result of the callback
            LOG.exception("chord %s has failed", group_id)
            SEND_IDS.set(send_id.series(FIRST_ERRBACK))
            failure = error
            if not isinstance(error, exceptions.ChordError):
                failure = exceptions.ChordError(f"The callback was not sent: {error!r}")
            self.chord_error_from_stack(callback, failure)
        finally:
            SEND_IDS.reset(before)

    def _results(self, group_id: str, complete: Complete) -> Any:
        members = [self.decode_result(outcome) for outcome in complete.outcomes]
        members.sort(key=lambda member: (math.inf if member["index"] is None else member["index"], member["ended"]))
        for member in members:
            if member["status"] in states.PROPAGATE_STATES:
                # Programs match this text, which Celery's own backends have too.
                raise exceptions.ChordError(f"Dependency {member['id']} raised {member['result']!r}") from member["result"]
        header = self.restore_group(group_id, cache=False)
        if header is None:
            return [member["result"] for member in members]
        known = {member["id"]: member["result"] for member in members}

        def shaped(result: Any) -> Any:
            if isinstance(result, GroupResult):
                return [shaped(child) for child in result.results]
            return known[result.id] if result.id in known else result.get(timeout=self.app.conf.result_chord_join_timeout)

        with allow_join_result():
            return shaped(header)


def _bytes(value: str | bytes) -> bytes:
    return value.encode() if isinstance(value, str) else value
