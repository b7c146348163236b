"""A node of its own with an access file, which a test may edit. The token of an identity is its name."""

from __future__ import annotations

import hashlib
import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

import trine.errors
import trine.sync
from trine import wire

PATIENCE_S = 60


class GuardedNode(ExitStack):
    """Each identity has a list of permissions and roles. `admin` is a client that may do everything."""

    def __init__(self, identities: Mapping[str, Sequence[str]]) -> None:
        super().__init__()
        self._folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self._identities = {"admin": ["queue:* *", "lock:* *", "cache:* *", "cluster:*"], **identities}
        self._edits = 0
        self._write()
        addresses = [self._reserve() for _ in range(3)]
        self.address = addresses[0]
        command = [os.environ["TRINE"], "serve", "--node=node1", "--data-dir=data", "--cluster-id=acce55", "--access=access.toml"]
        command += [f"--member=node1,{','.join(addresses)}", "--memory-reserve=0", "--log=error"]
        self.callback(self.enter_context(subprocess.Popen(command, cwd=self._folder, env={}, stdout=subprocess.DEVNULL)).kill)
        self.admin = self.enter_context(trine.sync.connect(self.address, credentials="admin", deadline=PATIENCE_S))
        try:
            _until(lambda: self.admin.status().level >= 6)
        except BaseException:
            self.close()
            raise

    def allow(self, identity: str, *lines: str) -> None:
        """Replaces what an identity may do, and returns once the node has read that."""
        self._edits += 1
        marker = f"lock:look edit-{self._edits}"
        self._identities |= {identity: lines, "anyone": [marker]}
        self._write()
        _until(lambda: self._anyone_may(marker))

    def _anyone_may(self, permission: str) -> bool:
        # Until the first edit, the node admits nobody without a token.
        with suppress(trine.errors.Unauthenticated), trine.sync.connect(self.address) as anyone:
            return not anyone.call(wire.CheckPermissions((), [permission])).missing
        return False

    def refusals(self, *identities: str) -> list[wire.RefusalView]:
        return [refusal for refusal in self.admin.call(wire.ListRefusals()).refusals if refusal.identity in identities]

    def _write(self) -> None:
        text = 'mode = "enforce"\n'
        for name, lines in self._identities.items():
            may = [line for line in lines if ":" in line]
            text += f"[identity.{name}]\nmay = {json.dumps(may)}\nroles = {json.dumps([line for line in lines if line not in may])}\n"
            if name != "anyone":
                text += f'tokens = ["sha256:{hashlib.sha256(name.encode()).hexdigest()}"]\n'
        (self._folder / "next").write_text(text)
        (self._folder / "next").replace(self._folder / "access.toml")

    def _reserve(self) -> str:
        """A socket that is bound and does not listen keeps others from getting the port."""
        reserved = self.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{reserved.getsockname()[1]}"


def _until(condition: Callable[[], bool]) -> None:
    end = time.monotonic() + PATIENCE_S
    while time.monotonic() < end:
        with suppress(trine.NotDone):
            if condition():
                return
        time.sleep(0.02)
    raise TimeoutError("the node is not ready")
