"""A proxy before each node's port for peers, which can cut one node off from the others while its clients still reach it."""

import re
import socket
import threading
import time
from contextlib import suppress


class Links:
    def __init__(self) -> None:
        self.cut: int | None = None
        """The node whose connections are closed."""
        self.silent: int | None = None
        """The node whose bytes are held back, and arrive late."""

    def proxy(self, node: int, port: int) -> int:
        """Returns the port that leads to this one."""
        listener = socket.create_server(("127.0.0.1", 0))

        def accept() -> None:
            while True:
                threading.Thread(target=self.carry, args=(listener.accept()[0], node, port), daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        return int(listener.getsockname()[1])

    def carry(self, caller: socket.socket, node: int, port: int) -> None:
        with suppress(OSError), caller, socket.create_connection(("127.0.0.1", port)) as called:
            # The first name in the first frame is the caller's.
            first = b""
            while not (named := re.search(rb"node(?!%d)(\d)" % node, first)):
                if not (more := caller.recv(4_096)):
                    return
                first += more
            ends = (node, int(named[1]))
            back = threading.Thread(target=self.pump, args=(called, caller, ends, b""), daemon=True)
            back.start()
            self.pump(caller, called, ends, first)
            back.join()

    def pump(self, source: socket.socket, target: socket.socket, ends: tuple[int, int], data: bytes) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while (data := data or source.recv(65_536)) and self.cut not in ends:
                while self.silent in ends:
                    time.sleep(0.02)
                target.sendall(data)
                data = b""
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
