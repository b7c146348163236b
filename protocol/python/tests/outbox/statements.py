"""Starts Postgres and the real relay for the tests of Go and Rust, whose packages have no database driver.

Each line of the input is a statement and its parameters in JSON. The answer is a line with the number of its rows.
"""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import closing

import psycopg

import trine.outbox

from .postgres import Postgres


def execute_input(url: str) -> None:
    # A raw cursor passes the statement and its parameters on unchanged.
    with psycopg.connect(url, autocommit=True, cursor_factory=psycopg.RawCursor) as connection:
        for line in sys.stdin:
            statement, parameters = json.loads(line)
            print(connection.execute(statement, parameters).rowcount, flush=True)


def main() -> None:
    with closing(Postgres("fsync=off")) as server:
        url = server.url(server.new_database(trine.outbox.SCHEMA))
        worker = [sys.executable, "-B", "-c", "import trine.worker; trine.worker.main()", "--outbox", url]
        with subprocess.Popen(worker, stdin=subprocess.DEVNULL, stdout=sys.stderr) as relay:
            try:
                execute_input(url)
            finally:
                relay.terminate()


if __name__ == "__main__":
    main()
