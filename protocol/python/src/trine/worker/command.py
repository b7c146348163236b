"""The command `trine-worker`."""

from __future__ import annotations

import argparse
import asyncio
import importlib
import logging
import os
import sys
from collections.abc import Sequence
from typing import Any

from ..app import Trine, addresses, connect
from ..client import PerLoop
from ..errors import TrineError
from ..green import patched
from ..jobs.reasons import describe
from ..saved import secret
from ..tls import Tls
from .logs import Lines, say
from .metrics import serving
from .process import Link, adopt, end, end_now, on_signals, run
from .relaying import Relaying
from .runner import Worker
from .supervisor import Supervisor


def load(target: str) -> Trine:
    """The `Trine` that `module:name` stands for."""
    module, colon, name = target.partition(":")
    if not colon or not module or not name:
        raise ValueError(f"the program is MODULE:NAME, such as app:t, not {target!r}")
    sys.path.insert(0, os.getcwd())
    found: Any = importlib.import_module(module)
    for part in name.split("."):
        found = getattr(found, part)
    found = getattr(found, "_it", found)  # that of `trine.sync`
    if not isinstance(found, Trine):
        raise TypeError(f"{target} is a {type(found).__name__}, and not what `trine.connect` returns")
    return found


def configure(t: Trine, endpoints: str, credentials_file: str, tls_dir: str) -> None:
    """Connects elsewhere, or as somebody else, than the program says; an empty text changes nothing."""
    caller = t.caller
    if isinstance(caller, PerLoop):
        asked = caller.settings
        caller.settings = asked._replace(
            endpoints=addresses(endpoints) if endpoints else asked.endpoints,
            credentials=secret("", credentials_file) if credentials_file else asked.credentials,
            tls=Tls(tls_dir) if tls_dir else asked.tls,
        )


async def work(t: Trine, *, metrics: str = "", outbox: str = "", supervisor: Link | None = None, **settings: Any) -> bool:
    """Runs a worker until a signal, in a process that ends with it. Returns whether a task is left that cannot be stopped."""
    if (green := patched()) and (plain := [task.name for task in t.tasks.values() if not task.is_async]):
        raise ValueError(f"{green.name} has patched this process, so {plain[0]} would get no thread of its own: leave the patch out of the worker")
    worker = Worker(t, **settings)
    adopt(worker, supervisor)
    async with t:
        if supervisor is None:
            on_signals(worker.stop)
            async with Relaying(outbox, t) as relaying, serving(metrics, lambda: worker.metrics.samples | relaying.samples):
                await worker.run()
        else:
            # A service manager sends its signal to the supervisor and to each worker. That is one request, not two.
            on_signals(worker.drain)
            await supervisor.serve(worker)
    if supervisor:
        supervisor.tell(samples=worker.metrics.samples, ended=worker.why_retired)
    return worker.is_busy


async def _supervise(arguments: Sequence[str], asked: argparse.Namespace) -> int:
    supervisor = Supervisor(arguments, asked.processes, asked.concurrency, asked.grace, reload=asked.reload)
    on_signals(supervisor.stop)
    # Here no task can hold the relay up, and a host has only one.
    async with Relaying(asked.outbox, supervisor.cluster) as relaying, serving(asked.metrics, lambda: supervisor.samples() | relaying.samples):
        return await supervisor.run()


async def _only_relay(asked: argparse.Namespace) -> int:
    t, stopping = connect(), asyncio.Event()
    configure(t, asked.endpoints, asked.credentials_file, asked.tls_dir)
    on_signals(stopping.set)
    async with Relaying(asked.outbox, t) as relaying, serving(asked.metrics, lambda: relaying.samples):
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
    parser.add_argument("--weight", action="append", default=[], type=_weight, metavar="NAME=N", help="a busy queue's part of the places [default: 1]")
    parser.add_argument("--concurrency", type=int, default=8, metavar="N", help="jobs at the same time in each process [default: 8]")
    parser.add_argument("--processes", type=int, default=1, metavar="N", help="worker processes; one that dies is replaced [default: 1]")
    parser.add_argument("--max-jobs", type=int, default=0, metavar="N", help="replace a process after this many jobs [default: never]")
    parser.add_argument("--max-memory", type=float, default=0, metavar="MIB", help="replace a process that has this much after a job [default: never]")
    parser.add_argument("--prune-schedules", action="store_true", help="remove the schedules that have left the code, and not only warn of them")
    parser.add_argument("--outbox", metavar="DSN", help="relay the outbox of this Postgres database, also without a program [default: $TRINE_OUTBOX]")
    parser.add_argument("--reload", action="store_true", help="start again when a Python file below the current directory changes")
    parser.add_argument("--metrics", default="", metavar="HOST:PORT", help="serve /metrics for Prometheus, summed over the processes")
    parser.add_argument("--grace", type=float, default=30.0, metavar="SECONDS", help="time to finish after SIGTERM [default: 30]")
    parser.add_argument("--endpoints", default="", metavar="ADDRESSES", help="HOST:PORT of the nodes, with commas [default: those of the program]")
    parser.add_argument("--credentials-file", default="", metavar="FILE", help="file with a token or the secret of the cluster")
    parser.add_argument("--tls-dir", default="", metavar="PATH", help="file or directory with the worker's certificate and the cluster's authority")
    parser.add_argument("--log-format", choices=["text", "json"], default="text", help="how to write log lines, on standard error [default: text]")
    parser.add_argument("--log-level", choices=["debug", "info", "warning", "error"], default="info", help="the least to log [default: info]")
    parser.add_argument("--supervisor", help=argparse.SUPPRESS)
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    parser, arguments = make_parser(), sys.argv[1:] if arguments is None else arguments
    asked = parser.parse_args(arguments)
    asked.outbox = os.environ.get("TRINE_OUTBOX", "") if asked.outbox is None else asked.outbox
    if not asked.program and not asked.outbox:
        parser.error("the following arguments are required: MODULE:NAME, or --outbox")
    for name, least in (("processes", 1), ("concurrency", 1), ("grace", 0), ("max_jobs", 0), ("max_memory", 0)):
        if not getattr(asked, name) >= least:
            parser.error(f"--{name.replace('_', '-')} is {getattr(asked, name)}, at least {least} is needed")
    handler = logging.StreamHandler()
    handler.setFormatter(Lines(as_json=asked.log_format == "json"))
    logging.basicConfig(level=asked.log_level.upper(), handlers=[handler])
    if asked.supervisor:
        link = Link(asked.supervisor, asked.grace)
        return end(_work_here(parser, asked, link), link)
    needs_supervisor = asked.processes > 1 or asked.reload or asked.max_jobs or asked.max_memory
    if needs_supervisor and os.name != "posix":
        parser.error("--processes, --reload, --max-jobs and --max-memory need Linux, macOS or another Unix")
    # A caller that has imported the program may have prepared more, which a new process would lack.
    if asked.program and not needs_supervisor and (os.name != "posix" or asked.program.partition(":")[0] in sys.modules):
        return _work_here(parser, asked, None)
    try:
        return asyncio.run(_supervise(arguments, asked) if asked.program else _only_relay(asked))
    except (ValueError, OSError) as error:
        say("cannot work", logging.ERROR, error=str(error))
        return 1


def _work_here(parser: argparse.ArgumentParser, asked: argparse.Namespace, link: Link | None) -> int:
    try:
        t = load(asked.program)
        configure(t, asked.endpoints, asked.credentials_file, asked.tls_dir)
    except (ValueError, TypeError, ImportError, AttributeError) as error:
        parser.error(str(error))
    except Exception as error:  # noqa: BLE001 - whatever a program raises
        say("cannot load the program", logging.ERROR, error, error=describe(error))
        return 1
    settings = {name: getattr(asked, name) for name in ("concurrency", "grace", "max_jobs", "max_memory", "prune_schedules", "outbox")}
    try:
        is_busy = run(work(t, metrics=asked.metrics, supervisor=link, queues=asked.queue, weights=dict(asked.weight), **settings))
    except Exception as error:  # noqa: BLE001 - whatever a hook raises
        is_plain = isinstance(error, (ValueError, TrineError))
        say("cannot work", logging.ERROR, None if is_plain else error, error=str(error) if is_plain else describe(error))
        if link:
            link.tell(unfit=True)
        return 1
    if is_busy:
        end_now(0 if link else 1, link)
    return 0
