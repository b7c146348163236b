"""A build of Trine under test: its nodes, and the drivers of this folder on its packages."""

from __future__ import annotations

import os
import re
import shutil
import sys
from pathlib import Path

from processes import Missing, Place
from servers import Nodes

HERE = Path(__file__).absolute().parent
ROOT = HERE.parents[1]
# `peers.sh` installs there.
PEERS = ROOT / "target/peers"
# Leaders are spread in order, so names with this tag are led by the second node. Clients ask the first, which forwards two calls in three.
FIND_TAG = "from trine.placement import Ring; print(next(t for t in ('{%d}' % n for n in range(99)) if Ring(3).group('queue', t) == 1))"


def plain_environment() -> dict[str, str]:
    """Ours, without the settings that could lead a client elsewhere, or make Python compile its modules at each start."""
    unwanted = re.compile(r"TRINE_|PYTHONDONTWRITEBYTECODE|.*_proxy$", re.IGNORECASE)
    return {name: value for name, value in os.environ.items() if not unwanted.match(name)}


class Build:
    def __init__(self, folder: Path, binaries: Path, checkout: Path, port_offset: int, redis_variables: dict[str, str]) -> None:
        folder.mkdir()
        self.trine = binaries.absolute() / "trine"
        self._packages = checkout.absolute() / "protocol"
        self._commands: dict[str, list[str | Path] | None] = {}
        # A copy keeps its bytecode out of the checkout, and stays the same while somebody edits that.
        shutil.copytree(self._packages / "python/src", folder / "python")
        shutil.copytree(HERE / "python", folder / "python", dirs_exist_ok=True)
        tools = [ROOT / "target/go/bin", ROOT / "target/typescript/tools"]
        environment = plain_environment() | Nodes.variables(port_offset) | redis_variables
        environment |= {
            "PATH": os.pathsep.join([*map(str, tools), os.environ["PATH"]]),
            "PYTHONPATH": os.pathsep.join([str(folder / "python"), str(PEERS / "python")]),
            "NODE_PATH": str(PEERS / "node"),
            "GOPROXY": "off",
            "GOTOOLCHAIN": "local",
            "TRINE_DEADLINE_MS": "60000",
            "RUST_WORKER": str(binaries.absolute() / "examples/driver"),
        }
        self.tag = Place(folder, environment).run(sys.executable, "-c", FIND_TAG).decode().strip()
        self.place = Place(folder, environment | {"TAG": self.tag})
        self.nodes = Nodes(self.place, self.trine, port_offset)

    def command_of(self, driver: str) -> list[str | Path]:
        """Compiles a driver when it is first needed, and does not try again after a failure."""
        if driver not in self._commands:
            self._commands[driver] = None
            self._commands[driver] = {"py": self._python, "ts": self._typescript, "go": self._go}[driver]()
        if command := self._commands[driver]:
            return command
        raise Missing("the driver could not be built")

    def _python(self) -> list[str | Path]:
        return [sys.executable, "-m", "driver"]

    def _typescript(self) -> list[str | Path]:
        package = self.place.folder / "node_modules/trine"
        self.place.run("node", self._packages / "typescript/build.mjs", package / "dist")
        shutil.copy(self._packages / "typescript/package.json", package)
        flags = ["--bundle", "--platform=node", "--external:trine", "--external:redis", "--outfile=driver.cjs"]
        self.place.run("esbuild", HERE / "typescript/driver.ts", *flags)
        return ["node", "driver.cjs"]

    def _go(self) -> list[str | Path]:
        if not (PEERS / "redigo").exists():
            raise Missing("the Go driver needs redigo, which loadgen/interfaces/peers.sh installs")
        source = self.place.folder / "go"
        shutil.copytree(HERE / "go", source, dirs_exist_ok=True)
        if not (self._packages / "go/near.go").exists():
            (source / "near.go").unlink(missing_ok=True)
        replacements = [f"-replace=trine.example/trine={self._packages / 'go'}", f"-replace=github.com/gomodule/redigo={PEERS / 'redigo'}"]
        self.place.run("go", "-C", source, "mod", "edit", *replacements)
        self.place.run("go", "-C", source, "build", "-buildvcs=false", "-o", "driver", ".")
        return [source / "driver"]
