"""The command `trine-worker`."""

from __future__ import annotations

import argparse
import asyncio
import importlib
import logging
import os
import signal
import sys
from collections.abc import Callable, Sequence
from typing import Any

from ..app import PerLoop, Trine, addresses, secret
from ..errors import TrineError
from ..tls import Tls
from .logs import Lines, say
from .metrics import serving
from .runner import Worker
from .supervisor import UNFIT, Supervisor, supervised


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
    caller = t._caller
    if isinstance(caller, PerLoop):
        asked = caller.settings
        caller.settings = asked._replace(
            endpoints=addresses(endpoints) if endpoints else asked.endpoints,
            credentials=secret("", credentials_file) if credentials_file else asked.credentials,
            tls=Tls(tls_dir) if tls_dir else asked.tls,
        )


def _on_signals(stop: Callable[[], None]) -> None:
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        try:
            loop.add_signal_handler(number, stop)
        except NotImplementedError:  # Windows
            signal.signal(number, lambda *_: loop.call_soon_threadsafe(stop))


async def work(t: Trine, *, metrics: str = "", supervisor: int | None = None, **settings: Any) -> bool:
    """Runs a worker until a signal. Returns whether a thread is left that cannot be stopped."""
    worker = Worker(t, **settings)
    async with t:
        if supervisor is None:
            _on_signals(worker.stop)
            async with serving(metrics, lambda: worker.metrics.samples):
                await worker.run()
        else:
            # A service manager sends its signal to the supervisor and to each worker. That is one request, not two.
            _on_signals(worker.drain)
            await supervised(worker, supervisor)
    return worker.is_busy


async def _supervise(arguments: Sequence[str], asked: argparse.Namespace) -> int:
    supervisor = Supervisor(arguments, asked.processes, asked.grace, reload=asked.reload)
    _on_signals(supervisor.stop)
    async with serving(asked.metrics, supervisor.samples):
        return await supervisor.run()


def make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("trine-worker", description="Runs the tasks of a program.")
    parser.add_argument("program", metavar="MODULE:NAME", help="what `trine.connect` returned, such as app:t")
    parser.add_argument("--queue", action="append", default=[], metavar="NAME", help="work on this queue; may be given more than once [default: all]")
    parser.add_argument("--concurrency", type=int, default=8, metavar="N", help="jobs at the same time in each process [default: 8]")
    parser.add_argument("--processes", type=int, default=1, metavar="N", help="worker processes; one that dies is replaced [default: 1]")
    parser.add_argument("--reload", action="store_true", help="start anew when a Python file below the current directory changes")
    parser.add_argument("--metrics", default="", metavar="HOST:PORT", help="serve /metrics for Prometheus, summed over the processes")
    parser.add_argument("--grace", type=float, default=30.0, metavar="SECONDS", help="time to finish after SIGTERM [default: 30]")
    parser.add_argument("--endpoints", default="", metavar="ADDRESSES", help="HOST:PORT of the nodes, with commas [default: those of the program]")
    parser.add_argument("--credentials-file", default="", metavar="FILE", help="file with a token or the secret of the cluster")
    parser.add_argument("--tls-dir", default="", metavar="PATH", help="file or directory with the worker's certificate and the cluster's authority")
    parser.add_argument("--log-format", choices=["text", "json"], default="text", help="how to write log lines, on standard error [default: text]")
    parser.add_argument("--log-level", choices=["debug", "info", "warning", "error"], default="info", help="the least to log [default: info]")
    parser.add_argument("--supervisor", type=int, help=argparse.SUPPRESS)
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    parser, arguments = make_parser(), sys.argv[1:] if arguments is None else arguments
    asked = parser.parse_args(arguments)
    if asked.processes < 1:
        parser.error(f"--processes is {asked.processes}, at least 1 is needed")
    handler = logging.StreamHandler()
    handler.setFormatter(Lines(as_json=asked.log_format == "json"))
    logging.basicConfig(level=asked.log_level.upper(), handlers=[handler])
    if asked.supervisor is None and (asked.processes > 1 or asked.reload):
        if os.name != "posix":
            parser.error("--processes and --reload need Linux, macOS or another Unix")
        try:
            return asyncio.run(_supervise(arguments, asked))
        except (ValueError, OSError) as error:
            say("cannot work", logging.ERROR, error=str(error))
            return 1
    unfit = 1 if asked.supervisor is None else UNFIT
    try:
        t = load(asked.program)
        configure(t, asked.endpoints, asked.credentials_file, asked.tls_dir)
    except (ValueError, TypeError, ImportError, AttributeError) as error:
        parser.error(str(error))
    except Exception as error:  # noqa: BLE001 - whatever a program raises
        say("cannot load the program", logging.ERROR, error, error=f"{type(error).__name__}: {error}")
        return unfit
    settings = {"queues": asked.queue, "concurrency": asked.concurrency, "grace": asked.grace}
    try:
        is_busy = asyncio.run(work(t, metrics=asked.metrics, supervisor=asked.supervisor, **settings))
    except (ValueError, TrineError) as error:
        say("cannot work", logging.ERROR, error=str(error))
        return unfit
    if is_busy:
        # Python would wait for the thread, and the job is given back already.
        logging.shutdown()
        os._exit(1)
    return 0
