"""`follow.py` finds a wrong page. The variable PORT_OFFSET names free ports."""

import os
import unittest

from follow import differences, is_as_shown, words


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
