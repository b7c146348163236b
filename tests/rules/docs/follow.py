"""Follows pages as a reader does, and compares what their commands print with what the pages show.

An example is a block of the language `console`: each command stands behind a `$`, and its output below it. The commands of one page run in
one shell, in an empty folder, on a new cluster. All programs come from the path, so this also checks an installed Trine.
A comment `<!-- not run: REASON -->` on the line before a block leaves it out. A block behind `<!-- file: NAME -->` is saved under that name.

Commands and files are used as they stand, except for ports. A server that a page starts has to listen on one of `OWN_PORTS`.
The cluster has used up its first ids, so a command fails if it relies on those of the page.
In the output, `...` stands for anything. Numbers, long ids and receipts may differ, unless a command of the page has them: a value that was
written has to come back.

Two comments apply to a whole page. With `<!-- numbers: exact -->`, only `...` may differ, so that a count can prove something.
With `<!-- needs: Postgres -->`, the variables PGHOST and PGUSER lead to an empty server. That needs Postgres and psycopg.
"""

from __future__ import annotations

import argparse
import http.client
import json
import os
import re
import runpy
import select
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

# Enough for a busy machine under an emulator.
READY_S, PAGE_S, STOP_S = 120, 600, 60
PORTS = [first + node for first in (4101, 7000, 8000, 9000) for node in range(3)]
# A test owns the ports of seven nodes at its offset. So with an offset, the servers of a page borrow those of a fourth node.
OWN_PORTS = {4100: 4104, 8080: 8003, 9080: 9003}
EXACT, NEEDS_POSTGRES = "<!-- numbers: exact -->", "<!-- needs: Postgres -->"
POSTGRES_HELPER = Path(__file__).resolve().parents[3] / "protocol/python/tests/outbox/postgres.py"
BLOCK = re.compile(r"^(?:<!-- (not run|file): ([^\n]*) -->\n)?```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
# The forms of the words that differ from run to run: a cluster's id or a checksum; a number, a version or seconds; a receipt.
VARYING = [re.compile(form) for form in (r"[0-9a-f]{16,}", r"\d[\d.]*s?", r"[0-9a-f]+-[0-9a-f]+")]
END_OF_OUTPUT = "\x1e"


def words(text: str) -> list[str]:
    """Words and the signs between them."""
    return re.findall(r"(?:[^\W_]|[-.])+|\S", text)


def is_as_shown(shown: str, printed: str, typed: set[str]) -> bool:
    """Whether an output matches the page, word by word. The `typed` words have to match exactly, even if they are numbers."""

    def pattern_of(word: str) -> str:
        if word == "…":
            return r"(?:\S+ )*"
        if word not in typed:
            for form in VARYING:
                if form.fullmatch(word):
                    return f"{form.pattern} "
        return f"{re.escape(word)} "

    pattern = "".join(map(pattern_of, words(shown.replace("...", "…"))))
    return bool(re.fullmatch(pattern, "".join(f"{word} " for word in words(printed))))


def examples(page: str) -> list[tuple[str, str]]:
    """The commands, each with the output that the page shows."""
    found = []
    for mark, _, language, block in BLOCK.findall(page):
        if language == "console" and mark != "not run":
            before, *parts = re.split(r"^\$ (.*)\n", block, flags=re.MULTILINE)
            if before:
                raise ValueError(f"output of no command: {before}")
            found += list(zip(parts[::2], parts[1::2]))
    return found


class Reader:
    """Somebody who types the commands of one page."""

    def __init__(self, folder: Path, offset: int) -> None:
        self.folder, self.offset = folder, offset
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith(("TRINE_", "PG", "DJANGO_"))}
        self.variables |= {"CURL_HOME": str(folder), "TRINE_ENDPOINTS": ",".join(f"127.0.0.1:{port + offset}" for port in PORTS[:3])}
        # Debian has HAProxy in a folder that is only in root's path.
        self.variables["PATH"] = os.pathsep.join([*os.get_exec_path(), "/usr/sbin"])
        (folder / ".curlrc").write_text("silent\n")

    def save(self, name: str, text: str) -> None:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(moved(text, 0, self.offset), encoding="utf-8")

    @contextmanager
    def postgres(self) -> Iterator[None]:
        # Loaded only here, because the other pages also run where psycopg is missing.
        with closing(runpy.run_path(str(POSTGRES_HELPER))["Postgres"]("fsync=off")) as server:
            self.variables |= {"PGHOST": server.folder, "PGUSER": "test", "PSQLRC": os.devnull}
            yield

    @contextmanager
    def running(self, *command: str) -> Iterator[tuple[subprocess.Popen[bytes], Path]]:
        """A process and the file with its output. Its jobs in the background end with it."""
        log = self.folder / f"{command[0]}.log"
        # The jobs inherit one end of this pipe, so the other end becomes readable when the last of them has exited.
        all_exited, inherited = os.pipe()
        with log.open("ab") as file:
            process = subprocess.Popen(
                command,
                cwd=self.folder,
                env=self.variables,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                start_new_session=True,
                pass_fds=[inherited],
            )
        os.close(inherited)
        try:
            yield process, log
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGTERM)
                os.killpg(process.pid, signal.SIGCONT)
                if not select.select([all_exited], [], [], STOP_S)[0]:
                    os.killpg(process.pid, signal.SIGKILL)
            os.close(all_exited)
            process.wait()

    def logs(self) -> str:
        """The end of each log, since a command that hangs usually waits for a background job that has failed."""
        return "".join(f"--- {log.name}\n{log.read_text(errors='replace')[-2000:]}\n" for log in sorted(self.folder.glob("*.log")))

    def post(self, verb: str, **fields: object) -> None:
        with closing(http.client.HTTPConnection("127.0.0.1", 8000 + self.offset, timeout=READY_S)) as connection:
            connection.request("POST", f"/v1/queue/{verb}", json.dumps(fields))
            if (response := connection.getresponse()).status != 200:
                raise RuntimeError(f"{verb}: {response.read()!r}")

    def use_up_ids(self) -> None:
        """Sends messages to each group, through one partition for each, so that no id equals the one that a page shows."""
        self.post("declare", queue="earlier", policy={"partitions": 3})
        for partition in range(3):
            self.post("send-batch", queue=f"earlier#{partition}", messages=[{"body": {"text": ""}}] * 200)
        self.post("delete", queue="earlier")

    def run(self, commands: list[str]) -> list[str]:
        """What each command prints on both outputs."""
        script = "".join(f"{command}\nprintf {END_OF_OUTPUT}\n" for command in commands)
        with self.running("trine", "up", "--port-offset", str(self.offset)) as (up, log):
            until = time.monotonic() + READY_S
            while "Ctrl-C" not in log.read_text():
                if up.poll() is not None or time.monotonic() > until:
                    raise RuntimeError(f"`trine up` is not ready:\n{log.read_text()}")
                time.sleep(0.02)
            self.use_up_ids()
            with self.running("bash", "-c", moved(script, 0, self.offset)) as (shell, log), suppress(subprocess.TimeoutExpired):
                shell.wait(PAGE_S)
        *ended, _ = moved(log.read_text(), self.offset, 0).split(END_OF_OUTPUT)
        if len(ended) < len(commands):
            raise RuntimeError(f"the shell did not get past `{commands[len(ended)]}`:\n{self.logs()}")
        return ended


def ports_at(offset: int) -> list[str]:
    own = OWN_PORTS.values() if offset else OWN_PORTS.keys()
    return [str(port + offset) for port in (*PORTS, *own)]


def moved(text: str, offset: int, new_offset: int) -> str:
    """The text with the ports of another `--port-offset`. A port is written as `HOST:PORT` or `--port PORT`."""
    ports = dict(zip(ports_at(offset), ports_at(new_offset)))
    return re.sub(r"(?:(?<=\w:)|(?<=--port ))\d+", lambda found: ports.get(found[0], found[0]), text)


def differences(page: str, offset: int) -> Iterator[str]:
    """Runs the commands of a page, and yields each whose output differs, with that output."""
    if not (shown := examples(page)):
        return
    lines = page.splitlines()
    with tempfile.TemporaryDirectory() as folder, ExitStack() as servers:
        reader = Reader(Path(folder), offset)
        for mark, name, _, block in BLOCK.findall(page):
            if mark == "file":
                reader.save(name, block)
        if NEEDS_POSTGRES in lines:
            servers.enter_context(reader.postgres())
        outputs = reader.run([command for command, _ in shown])
    typed = set(words(page.replace("...", " ")) if EXACT in lines else [])
    for (command, expected), printed in zip(shown, outputs):
        typed.update(words(command))
        if not is_as_shown(expected, printed, typed):
            yield f"$ {command}\n{printed}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port-offset", type=int, default=0)
    parser.add_argument("pages", nargs="+", type=Path)
    asked = parser.parse_args()
    commands = wrong = 0
    for path in asked.pages:
        page = path.read_text(encoding="utf-8")
        commands += len(examples(page))
        for difference in differences(page, asked.port_offset):
            wrong += 1
            print(f"{path} shows something else: {difference}", flush=True)
    print(f"{commands} commands, {wrong} with other output")
    return int(wrong > 0 or commands == 0)


if __name__ == "__main__":
    sys.exit(main())
