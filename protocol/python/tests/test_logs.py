"""What the log of a worker says, with its own formatter and with that of the program."""

from __future__ import annotations

import asyncio
import json
import logging
import tempfile
from pathlib import Path

import trine
from trine.worker import Lines

from .test_outcomes import WithWorker
from .test_processes import WithWorkers

OWN_LOGGING = """
import logging.config
logging.config.dictConfig({"version": 1, "handlers": {"own": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["own"]}})
"""


class Formatters(WithWorker):
    async def test_any_formatter_shows_the_job_and_the_reason_of_a_rejection(self) -> None:
        @self.t.task(name="bill")
        async def bill(job: trine.Job) -> None:
            await job.reject("100% unknown\ncustomer")

        sent = await bill.send()
        with self.assertLogs("trine.worker", logging.ERROR) as logged:
            self.start()
            await self.outcomes(1)
        (record,) = logged.records
        details = rf'rejected queue="tasks" job={sent.id} attempt=1 task="bill" .*error="100% unknown\\ncustomer"[^"]*$'
        self.assertRegex(logging.Formatter().format(record), f"^{details}")
        self.assertRegex(Lines(as_json=False).format(record), f"Z ERROR {details}")
        self.assertEqual(json.loads(Lines(as_json=True).format(record))["message"], "rejected")

    def test_whatever_a_task_adds_to_its_line_is_shown(self) -> None:
        extra = {"order": 7, "fields": ["name"], "level": "gold", "pairs": {(1, 2): 3}}
        record = logging.makeLogRecord({"msg": "paid", "levelname": "INFO", **extra})
        self.assertIn('INFO paid order=7 fields=["name"] level="gold" pairs="{(1, 2): 3}"', Lines(as_json=False).format(record))
        line = json.loads(Lines(as_json=True).format(record))
        self.assertEqual((line["order"], line["fields"], line["level"]), (7, ["name"], "INFO"))


class Imports(WithWorkers):
    async def log_of(self, source: str, program: str = "app:t") -> str:
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "app.py").write_text(source, encoding="utf-8")
            process = await self.start(program=program, folder=Path(folder))
            _, log = await asyncio.wait_for(process.communicate(), 60)
        self.assertEqual(process.returncode, 2)
        return log.decode()

    async def asyncSetUp(self) -> None:
        self.queue = "unused"

    async def test_an_error_in_a_module_has_its_traceback_although_the_program_disables_loggers(self) -> None:
        for mistake in ("int(None)", "import no_such_library"):
            with self.subTest(mistake):
                log = await self.log_of(OWN_LOGGING + mistake)
                self.assertRegex(log, r'(?s)^cannot load the program .*app\.py", line 4')

    async def test_a_wrong_name_gets_the_usage(self) -> None:
        self.assertRegex(await self.log_of(""), r"(?s)^usage: .* has no attribute 't'")
