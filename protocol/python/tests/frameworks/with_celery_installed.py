"""An installed package needs no `import trine.celery`. The programs here get the entry points of `pyproject.toml`."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

PACKAGE = Path(__file__).parents[2]


class Installed(unittest.TestCase):
    def printed_by(self, program: str) -> list[str]:
        tables = re.findall(r"\[project\.entry-points\.(.*?)\n\n", (PACKAGE / "pyproject.toml").read_text(), re.DOTALL)
        with tempfile.TemporaryDirectory() as folder:
            metadata = Path(folder, "trine-0.dist-info")
            metadata.mkdir()
            (metadata / "METADATA").write_text("Name: trine\nVersion: 0\n")
            (metadata / "entry_points.txt").write_text("".join(f"[{table}\n" for table in tables).replace('"', ""))
            variables = {**os.environ, "PYTHONPATH": os.pathsep.join([folder, str(PACKAGE / "src")])}
            return subprocess.check_output([sys.executable, "-B", "-c", program], env=variables, text=True).split()

    def test_only_a_url_of_trine_imports_the_client(self) -> None:
        program = """if True:
            import sys, celery.signals
            celery.Celery(broker="memory://", backend="cache+memory://").WorkController(pool="solo")
            print("trine" in sys.modules, celery.Celery(broker="trine://127.0.0.1").connection().transport.driver_name)
        """
        self.assertEqual(self.printed_by(program), ["False", "trine"])

    def test_a_client_on_another_broker_finds_the_backend(self) -> None:
        program = "import celery; print(celery.Celery(broker='memory://', backend='trine://127.0.0.1').backend.__module__)"
        self.assertEqual(self.printed_by(program), ["trine.celery.backend"])

    def test_only_rpc_on_trine_has_temporary_queues_for_results(self) -> None:
        program = """if True:
            import celery
            for broker, backend in ("trine://127.0.0.1", "rpc://"), ("memory://", "rpc://"), ("trine://127.0.0.1", "cache+memory://"):
                app = celery.Celery(broker=broker, backend=backend)
                task = app.signature("add")
                task.freeze()
                print(task.options["reply_to"][:-36] or "bare")
        """
        self.assertEqual(self.printed_by(program), ["celery-reply.", "bare", "bare"])

    def test_beat_finds_a_url_in_a_list(self) -> None:
        program = """if True:
            import sys, celery
            celery.Celery(broker=["trine://127.0.0.1"]).Beat().init_loader()
            print("trine.celery" in sys.modules)
        """
        self.assertEqual(self.printed_by(program), ["True"])

    def test_the_backend_knows_of_a_worker_on_another_broker(self) -> None:
        program = """if True:
            import celery.worker
            celery.Celery(broker="memory://", backend="trine://127.0.0.1").WorkController(pool="solo", hostname="one@test")
            from trine.celery.process import WORKER
            print(WORKER.name)
        """
        self.assertEqual(self.printed_by(program), ["one@test"])
