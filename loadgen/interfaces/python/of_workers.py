"""The operations with a worker in another process, whose CPU time counts as the client's."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from urllib.request import urlopen

import redis_tasks
import trine.sync
from operations import DEADLINE_S, OPERATIONS, Backlog, Call, Spec, dump, operation, order, r, t
from tasks import Tasks

CONCURRENCY = "32"
# Asking more often would take CPU time from the worker.
POLL_S = 0.005
RESULT_S_MAX = 300


def _start(spec: Spec, *command: str) -> subprocess.Popen[bytes]:
    """The process leads a group, and ends with the row."""
    process = subprocess.Popen(command, env=os.environ | {"QUEUE": spec.name}, stdout=sys.stderr, process_group=0)
    spec.cleanup.enter_context(process)
    spec.cleanup.callback(process.terminate)
    return process


def _start_python(spec: Spec, processes: str = "1", concurrency: str = CONCURRENCY) -> subprocess.Popen[bytes]:
    flags = ["--processes", processes, "--concurrency", concurrency, "--log-level", "warning"]
    return _start(spec, sys.executable, "-m", "trine.worker", "tasks:t", *flags)


def _start_rust(spec: Spec) -> subprocess.Popen[bytes]:
    """The driver of protocol/conformance also has the tasks `empty` and `echo`."""
    return _start(spec, os.environ["RUST_WORKER"], "worker", spec.name, CONCURRENCY, "0")


def _served_tasks(spec: Spec) -> Tasks:
    _start_python(spec)
    client = trine.sync.connect(deadline=DEADLINE_S)
    spec.cleanup.callback(client.close)
    return Tasks(client, spec.name)


def _wait_until_none(jobs_left: Callable[[], int], worker: subprocess.Popen[bytes]) -> None:
    while jobs_left():
        assert worker.poll() is None, "the worker has ended"
        time.sleep(POLL_S)


def _empty_the_queue(start: Callable[[Spec], subprocess.Popen[bytes]], task: str, spec: Spec, *, has_history: bool = True) -> Backlog:
    """The worker runs throughout, and the queue is paused while it is filled."""
    worker, queue = start(spec), t.queue(spec.name)
    body = json.dumps({"task": task, "args": [] if task == "nothing" else [None], "kwargs": {}})
    queue.declare()
    if not has_history:
        url = os.environ["TRINE_URLS"].split(",")[0]
        urlopen(f"{url}/v1/job/set-retention", json.dumps({"queue": spec.name, "keep_ms": 0}).encode()).close()

    def jobs_left() -> int:
        line = t.call(trine.wire.ShowQueue(spec.name)).line
        assert not line.dead, "a job has failed"
        return int(line.ready + line.in_flight + line.delayed)

    def prepare(count: int) -> None:
        queue.pause()
        queue.send_many([body] * count)

    def run(count: int) -> None:
        queue.resume()
        _wait_until_none(jobs_left, worker)

    # The start of the worker must not pass for a run that was long enough.
    prepare(1)
    run(1)
    return Backlog(prepare, run)


OPERATIONS["thread_worker"] = partial(_empty_the_queue, partial(_start_python, processes="2", concurrency="8"), "nothing")
for _name, _starter in (("async_worker", _start_python), ("rust_worker", _start_rust)):
    OPERATIONS[_name] = partial(_empty_the_queue, _starter, "empty")
    OPERATIONS[f"{_name}_with_results"] = partial(_empty_the_queue, _starter, "echo")
    OPERATIONS[f"{_name}_without_history"] = partial(_empty_the_queue, _starter, "empty", has_history=False)


@operation
def redis_dramatiq_worker(spec: Spec) -> Backlog:
    """A queue of dramatiq cannot be paused, so the worker is."""
    actor = redis_tasks.define()
    # By default, a worker that has found its queue empty sleeps for up to a second.
    os.environ["dramatiq_worker_timeout"] = "20"
    flags = ["--processes", "2", "--threads", "8", "--log-file", os.devnull]
    worker = _start(spec, sys.executable, "-m", "dramatiq", "redis_tasks:define", *flags)
    spec.cleanup.callback(os.killpg, worker.pid, signal.SIGCONT)
    jobs_left = partial(r.hlen, "dramatiq:default.msgs")
    actor.send()
    _wait_until_none(jobs_left, worker)

    def prepare(count: int) -> None:
        os.killpg(worker.pid, signal.SIGSTOP)
        for _ in range(count):
            actor.send()

    def run(count: int) -> None:
        os.killpg(worker.pid, signal.SIGCONT)
        _wait_until_none(jobs_left, worker)

    return Backlog(prepare, run)


def _started(call: Call) -> Call:
    """Waits until the worker has answered once."""
    call(0)
    return call


@operation
def result(spec: Spec) -> Call:
    task, value = _served_tasks(spec).answer, order(spec.size)
    return _started(lambda _: task.result(task.send(value), timeout=RESULT_S_MAX))


@operation
def redis_result(spec: Spec) -> Call:
    _start(spec, sys.executable, "-m", "redis_tasks", spec.name)
    value = order(spec.size)

    def call(caller: int) -> None:
        reply = f"{spec.name}{caller}"
        r.rpush(spec.name, dump({"reply": reply, "args": [value]}))
        r.blpop(reply)

    return _started(call)


def _workflow(spec: Spec, total_of: Callable[[int], int]) -> Call:
    """`total_of` runs a workflow of so many parts, which return their numbers."""

    def run(parts: int) -> None:
        assert total_of(parts) == sum(range(parts))

    run(2)
    return lambda _: run(spec.units)


@operation
def steps(spec: Spec) -> Call:
    task = _served_tasks(spec).steps
    return _workflow(spec, lambda count: task.result(task.send(count), timeout=RESULT_S_MAX))


@operation
def calls(spec: Spec) -> Call:
    task = _served_tasks(spec).calls
    return _workflow(spec, lambda count: task.result(task.send(count), timeout=RESULT_S_MAX))


@operation
def mapping(spec: Spec) -> Call:
    task = _served_tasks(spec).mapping
    return _workflow(spec, lambda count: task.result(task.send(count), timeout=RESULT_S_MAX))


@operation
def join(spec: Spec) -> Call:
    tasks = _served_tasks(spec)

    def total_of(count: int) -> int:
        sent = tasks.total.after(tasks.echo.prepare(i) for i in range(count)).send()
        return tasks.total.result(sent, timeout=RESULT_S_MAX)

    return _workflow(spec, total_of)


@operation
def emit(spec: Spec) -> Call:
    queue, value = t.queue(spec.name), "x" * spec.size
    sent = queue.send("emit")
    job = queue.get(wait=DEADLINE_S, visibility=3600)
    assert job
    reader = trine.sync.connect(deadline=DEADLINE_S)
    spec.cleanup.callback(reader.close)
    events = reader.queue(spec.name).events(sent)

    def call(_: int) -> None:
        job.emit(value)
        assert next(events).value == value

    return call


@operation
def redis_emit(spec: Spec) -> Call:
    value, after = dump("x" * spec.size), b"0"

    def call(_: int) -> None:
        nonlocal after
        r.xadd(spec.name, {"value": value})
        [(_, [(after, fields)])] = r.xread({spec.name: after}, block=0)
        json.loads(fields[b"value"])

    return call


@operation
def plain_jobs(spec: Spec) -> Call:
    echo = _served_tasks(spec).echo
    return _started(lambda _: echo.result(echo.send_many((i,) for i in range(spec.units))[-1], timeout=RESULT_S_MAX))
