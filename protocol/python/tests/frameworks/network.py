"""Relays between some processes and their servers on loopback, which a test can cut without being root."""

from __future__ import annotations

import os
import socket
import tempfile
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any


def connect_through(ports: dict[str, int]) -> None:
    """Puts this process and its children behind a `Network`. Another URL would not do, because the nodes tell a client their own addresses."""
    connect = socket.socket.connect

    def redirected(opened: socket.socket, address: Any) -> None:
        connect(opened, (address[0], ports[str(address[1])]) if str(address[1]) in ports else address)

    socket.socket.connect = redirected  # type: ignore[assignment,method-assign]
    folder = tempfile.mkdtemp()
    Path(folder, "sitecustomize.py").write_text(f"import {__name__} as network; network.connect_through({ports})")
    os.environ["PYTHONPATH"] = os.pathsep.join([folder, str(Path.cwd()), os.environ.get("PYTHONPATH", "")])


class Network(ExitStack):
    def __init__(self, addresses: str) -> None:
        super().__init__()
        self.ports: dict[str, int] = {}
        self.requests_pass, self.answers_pass = threading.Event(), threading.Event()
        self._is_refusing = False
        self._open: set[socket.socket] = set()
        self.heal()
        self.callback(self.heal)
        self.callback(self.refuse)
        for address in addresses.split(","):
            host, _, port = address.rpartition(":")
            server = self.enter_context(socket.create_server((host, 0)))
            self.callback(_shut, server)
            self.ports[port] = server.getsockname()[1]
            threading.Thread(target=self._accept, args=(server, (host, int(port))), daemon=True).start()

    def cut(self) -> None:
        """Holds all data back, as TCP does while packets are dropped."""
        self.requests_pass.clear()
        self.answers_pass.clear()

    def refuse(self) -> None:
        """Closes all connections, with the data that is held back, and each new one."""
        self._is_refusing = True
        _shut(*self._open.copy())

    def heal(self) -> None:
        self._is_refusing = False
        self.requests_pass.set()
        self.answers_pass.set()

    def _accept(self, server: socket.socket, target: tuple[str, int]) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self._relay, args=(server.accept()[0], target), daemon=True).start()

    def _relay(self, near: socket.socket, target: tuple[str, int]) -> None:
        with suppress(OSError), near, socket.create_connection(target) as far:
            self._open.update((near, far))
            if not self._is_refusing:
                answers = threading.Thread(target=_copy, args=(far, near, self.answers_pass), daemon=True)
                answers.start()
                _copy(near, far, self.requests_pass)
                answers.join()
            self._open.difference_update((near, far))


def _copy(source: socket.socket, target: socket.socket, passes: threading.Event) -> None:
    with suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while (data := source.recv(65536)) and passes.wait():
            target.sendall(data)
        passes.wait()
        # A client that has closed its half still reads the answers, and gives back the messages in them.
        target.shutdown(socket.SHUT_WR)
        return
    passes.wait()
    _shut(source, target)


def _shut(*sockets: socket.socket) -> None:
    for each in sockets:
        with suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)
