"""The command `trine-worker`: parses its arguments, and takes one of three roles.

- The supervisor, by default. It starts this command again for each worker process, with the hidden option `--supervisor`.
- A worker, which imports the program and runs its tasks: under a supervisor, or alone where there can be none.
- Only the relay of an outbox, if no program is named.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib
import logging
import os
import sys
import threading
import traceback
from collections.abc import Sequence
from typing import Any, NoReturn

from .._client.client import PerLoop
from .._client.saved import secret
from .._client.tls import Tls
from .._runtime.green import patched
from ..app import Trine, addresses, connect
from ..errors import TrineError
from ..jobs.reasons import describe
from .logs import Lines, log, log_event
from .main_thread import MainThread
from .metrics import serving
from .process import Link, adopt, draining_on_signals, exit_now, limit_exit_time, on_signals, run
from .relaying import Relaying
from .runner import Worker
from .supervisor import UNFIT, Supervisor


def load(target: str) -> Trine:
    """The `Trine` that `module:name` stands for."""
    module, colon, name = target.partition(":")
    if not colon or not module or not name:
        raise ValueError(f"the program is MODULE:NAME, such as app:t, not {target!r}")
    sys.path.insert(0, os.getcwd())
    found: Any = importlib.import_module(module)
    for part in name.split("."):
        found = getattr(found, part)
    found = getattr(found, "_it", found)  # A `Trine` of `trine.sync` wraps the async one.
    if not isinstance(found, Trine):
        raise TypeError(f"{target} is a {type(found).__name__}, and not what `trine.connect` returns")
    return found


def configure(t: Trine, endpoints: str, credentials_file: str, tls_dir: str) -> None:
    """Overrides the program's endpoints, credentials or certificates. An empty string changes nothing."""
    caller = t.caller
    if not isinstance(caller, PerLoop):
        return
    settings = caller.settings
    if endpoints:
        settings = settings._replace(endpoints=addresses(endpoints))
    if credentials_file:
        settings = settings._replace(credentials=secret("", credentials_file))
    if tls_dir:
        settings = settings._replace(tls=Tls(tls_dir))
    caller.settings = settings


async def work(
    t: Trine, *, metrics: str = "", outbox: str = "", supervisor: Link | None = None, main_thread: MainThread | None = None, **settings: Any
) -> bool:
    """Runs a worker until a signal, in a process that ends with it. Returns whether a task is left that cannot be stopped."""
    _refuse_green_threads(t)
    worker = Worker(t, **settings)
    adopt(worker, supervisor, main_thread)
    if supervisor is None:
        with draining_on_signals(worker.stop, settings.get("grace")):
            async with t, Relaying(outbox, t) as relaying, serving(metrics, lambda: worker.metrics.samples | relaying.samples):
                await worker.run()
    else:
        async with t:
            # A service manager sends its signal to the supervisor and to each worker. That is one request, not two.
            on_signals(worker.drain)
            await supervisor.serve(worker)
        supervisor.send(samples=worker.metrics.samples, ended=worker.why_retired)
    return worker.is_busy


def _refuse_green_threads(t: Trine) -> None:
    """A synchronous function needs a real thread, which gevent and eventlet replace."""
    green = patched()
    if not green:
        return
    for task in t.tasks.values():
        if not task.is_async:
            raise ValueError(
                f"{green.name} has patched this process, so {task.name} would get no thread of its own: leave the patch out of the worker"
            )


async def _supervise(arguments: Sequence[str], options: argparse.Namespace) -> int:
    supervisor = Supervisor(arguments, options.processes, options.concurrency, options.grace, reload=options.reload)
    with draining_on_signals(supervisor.stop, options.grace):
        # The relay runs in the supervisor, where no task can hold it up, and so a host has only one.
        async with (
            Relaying(options.outbox, supervisor.cluster) as relaying,
            serving(options.metrics, lambda: supervisor.samples() | relaying.samples),
        ):
            return await supervisor.run()


async def _only_relay(options: argparse.Namespace) -> int:
    t = connect()
    stopping = asyncio.Event()
    configure(t, options.endpoints, options.credentials_file, options.tls_dir)
    with draining_on_signals(stopping.set, options.grace):
        async with Relaying(options.outbox, t) as relaying, serving(options.metrics, lambda: relaying.samples):
            await stopping.wait()
    return 0


def _weight(text: str) -> tuple[str, int]:
    queue, _, weight = text.rpartition("=")
    if not queue or not weight.isdecimal() or not int(weight):
        raise argparse.ArgumentTypeError(f"a weight is a queue and a whole number above 0, such as mail=3, not {text!r}")
    return queue, int(weight)


def make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("trine-worker", description="Runs the tasks of a program.")
    parser.add_argument("program", nargs="?", default="", metavar="MODULE:NAME", help="what `trine.connect` returned, such as app:t")
    parser.add_argument("--queue", action="append", default=[], metavar="NAME", help="work on this queue; may be given more than once [default: all]")
    parser.add_argument("--weight", action="append", default=[], type=_weight, metavar="NAME=N", help="a busy queue's share of the slots [default: 1]")
    parser.add_argument("--concurrency", type=int, default=8, metavar="N", help="jobs at the same time in each process [default: 8]")
    parser.add_argument("--processes", type=int, default=1, metavar="N", help="worker processes; one that dies is replaced [default: 1]")
    parser.add_argument("--max-jobs", type=int, default=0, metavar="N", help="replace a process after this many jobs [default: never]")
    parser.add_argument("--max-memory", type=float, default=0, metavar="MIB", help="replace a process that has this much after a job [default: never]")
    parser.add_argument("--prune-schedules", action="store_true", help="remove the schedules that have left the code, and not only warn of them")
    parser.add_argument("--outbox", metavar="DSN", help="relay the outbox of this Postgres database, also without a program [default: $TRINE_OUTBOX]")
    parser.add_argument("--reload", action="store_true", help="start again when a Python file below the current directory changes")
    parser.add_argument("--metrics", default="", metavar="HOST:PORT", help="serve /metrics for Prometheus, summed over the processes")
    parser.add_argument("--grace", type=float, metavar="SECONDS", help="time to finish after SIGTERM [default: 20, and the worker exits within 30]")
    parser.add_argument("--endpoints", default="", metavar="ADDRESSES", help="HOST:PORT of the nodes, with commas [default: those of the program]")
    parser.add_argument("--credentials-file", default="", metavar="FILE", help="file with a token or the secret of the cluster")
    parser.add_argument("--tls-dir", default="", metavar="PATH", help="file or directory with the worker's certificate and the cluster's CA")
    parser.add_argument("--log-format", choices=["text", "json"], default="text", help="how to write log lines, on standard error [default: text]")
    parser.add_argument("--log-level", choices=["debug", "info", "warning", "error"], default="info", help="the least to log [default: info]")
    parser.add_argument("--logs", action="store_true", help="keep the last 8 KiB that each attempt logs in the history of its job")
    parser.add_argument("--supervisor", help=argparse.SUPPRESS)
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    parser = make_parser()
    if arguments is None:
        arguments = sys.argv[1:]
    options = _parse(parser, arguments)
    handler = logging.StreamHandler()
    handler.setFormatter(Lines(as_json=options.log_format == "json"))
    logging.basicConfig(level=options.log_level.upper(), handlers=[handler])

    if options.supervisor:  # A supervisor has started this process.
        link = Link(options.supervisor, options.grace)
        code = _work_here(parser, options, link)
        limit_exit_time(code, link)
        return code

    can_supervise = os.name == "posix"
    needs_supervisor = options.processes > 1 or options.reload or options.max_jobs or options.max_memory
    if needs_supervisor and not can_supervise:
        parser.error("--processes, --reload, --max-jobs and --max-memory need Linux, macOS or another Unix")
    if options.program and not needs_supervisor:
        # A caller that has imported the program may have prepared more, which a new process would lack.
        module, _, _ = options.program.partition(":")
        if not can_supervise or module in sys.modules:
            return _work_here(parser, options, None)

    try:
        if options.program:
            return asyncio.run(_supervise(arguments, options))
        return asyncio.run(_only_relay(options))
    except (ValueError, OSError) as error:
        log_event("cannot work", logging.ERROR, error=str(error))
        return 1


def _parse(parser: argparse.ArgumentParser, arguments: Sequence[str]) -> argparse.Namespace:
    """Parses the arguments, and exits if they are not valid."""
    options = parser.parse_args(arguments)
    if options.outbox is None:
        options.outbox = os.environ.get("TRINE_OUTBOX", "")
    if not options.program and not options.outbox:
        parser.error("the following arguments are required: MODULE:NAME, or --outbox")
    minimums = {"processes": 1, "concurrency": 1, "grace": 0, "max_jobs": 0, "max_memory": 0}
    for name, minimum in minimums.items():
        value = getattr(options, name)
        if value is not None and not value >= minimum:  # Unlike `<`, this also refuses NaN.
            flag = name.replace("_", "-")
            parser.error(f"--{flag} is {value}, at least {minimum} is needed")
    return options


def _work_here(parser: argparse.ArgumentParser, options: argparse.Namespace, link: Link | None) -> int:
    """Loads the program, runs its worker in this process, and returns the exit code."""
    try:
        t = _load_program(options)
    except Exception as error:  # noqa: BLE001 - whatever a program raises
        # Starting again does not help with these, so they have the exit code of a wrong argument.
        is_mistake = isinstance(error, (ValueError, TypeError, ImportError, AttributeError))
        if is_mistake and not _is_from_module(error):
            parser.error(str(error))
        log_event("cannot load the program", logging.ERROR, error, error=describe(error))
        return UNFIT if is_mistake else 1

    def exit_despite_task() -> NoReturn:
        # A supervisor reports the job of that task. Without one, the exit code has to show that something is wrong.
        exit_now(0 if link else 1, link)

    main_thread = MainThread() if _runs_tasks_in_main_thread(t, options.concurrency) else None
    try:
        working = work(
            t,
            metrics=options.metrics,
            outbox=options.outbox,
            supervisor=link,
            main_thread=main_thread,
            queues=options.queue,
            weights=dict(options.weight),
            concurrency=options.concurrency,
            grace=options.grace,
            max_jobs=options.max_jobs,
            max_memory=options.max_memory,
            prune_schedules=options.prune_schedules,
            logs=options.logs,
        )
        has_stuck_task = run(working, main_thread, exit_despite_task)
    except Exception as error:  # noqa: BLE001 - whatever a hook raises
        if isinstance(error, (ValueError, TrineError)):  # These explain themselves without a traceback.
            log_event("cannot work", logging.ERROR, error=str(error))
        else:
            log_event("cannot work", logging.ERROR, error, error=describe(error))
        if link:
            link.send(unfit=True)
        return 1
    if has_stuck_task:
        exit_despite_task()
    return 0


def _load_program(options: argparse.Namespace) -> Trine:
    try:
        t = load(options.program)
    finally:
        # By default, `logging.config.dictConfig` disables the loggers that exist, and this one is older than the program.
        log.disabled = False
    configure(t, options.endpoints, options.credentials_file, options.tls_dir)
    return t


def _is_from_module(error: Exception) -> bool:
    """Whether an error comes from the code of a module that is being imported, and not from the command line."""
    return any(frame.f_code.co_name == "<module>" for frame, _ in traceback.walk_tb(error.__traceback__))


def _runs_tasks_in_main_thread(t: Trine, concurrency: int) -> bool:
    has_synchronous_task = not all(task.is_async for task in t.tasks.values())
    can_use_signals = os.name == "posix" and threading.current_thread() is threading.main_thread()
    return concurrency == 1 and has_synchronous_task and can_use_signals
