"""`follow.py` finds a wrong page. The variable PORT_OFFSET names free ports."""

import os
import tempfile
import unittest
from pathlib import Path

from follow import Reader, differences, is_as_shown, moved, words


class Follow(unittest.TestCase):
    def test_what_differs_from_run_to_run_may_differ_and_nothing_else(self) -> None:
        typed = set(words("trine cache put price 17"))
        for shown, printed in [
            ("written price, version 8.0", "written price,  version 131.2\n"),
            ("a-c\torder 17", "1e-22\torder 17"),
            ("cluster 6349dbae8eea0d71, up 1s", "cluster b5471c610cd46b6d, up 12s"),
            ("cluster 6349dbae8eea0d71", "cluster 5885184482836613"),
            ('{"node":"node1",...}', '{"node":"node1","term":[1]}'),
        ]:
            self.assertTrue(is_as_shown(shown, printed, typed), printed)
        for shown, printed in [("17", "18"), ("8.0", "none"), ("node1", "node2"), ("a ... b", "a c"), ("done", "done, late"), ("", "error")]:
            self.assertFalse(is_as_shown(shown, printed, typed), printed)

    def test_a_command_with_a_receipt_of_the_page_is_found(self) -> None:
        page = """```console
$ test $(trine queue push orders first) -gt 200 && echo 'above the ids of the pages'
above the ids of the pages
$ receipt=$(trine queue pull orders | cut -f1); echo $receipt
a-c
$ trine queue ack orders a-c
acknowledged 10
$ trine queue ack orders $receipt
acknowledged 10
```"""
        found = differences(page, int(os.environ["PORT_OFFSET"]))
        self.assertEqual([difference.splitlines()[0] for difference in found], ["$ trine queue ack orders a-c"])

    def test_a_wrong_count_is_found_on_a_page_with_exact_numbers(self) -> None:
        page = """<!-- numbers: exact -->
<!-- file: shop/runs -->
```text
ran 2 times at localhost:9000
```
```console
$ grep localhost:9000 shop/runs
ran 2 times at ...
$ cat shop/runs
ran 1 times at ...
```"""
        found = differences(page, int(os.environ["PORT_OFFSET"]))
        self.assertEqual([difference.splitlines()[0] for difference in found], ["$ cat shop/runs"])

    def test_the_servers_of_a_page_get_ports_that_the_test_owns(self) -> None:
        text = "serve --port 8080 --count 8080 localhost:4100 localhost:9001 localhost:5432"
        shifted = "serve --port 18003 --count 8080 localhost:14104 localhost:19001 localhost:5432"
        self.assertEqual(moved(text, 0, 10_000), shifted)
        self.assertEqual(moved(shifted, 10_000, 0), text)
        self.assertEqual(moved(text, 0, 0), text)

    def test_a_background_job_has_ended_before_the_next_page_begins(self) -> None:
        slow_to_stop = "trap 'sleep 0.3; touch ended; exit' TERM; echo > ready; while true; do sleep 0.05; done"
        with tempfile.TemporaryDirectory() as folder:
            with Reader(Path(folder), 0).running("bash", "-c", f"mkfifo ready; ({slow_to_stop}) & read < ready") as (shell, _):
                shell.wait()
            self.assertTrue(Path(folder, "ended").exists())
