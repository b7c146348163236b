"""Tests of chart.py, and that the docs show the runs in docs/performance*.json. `.ci/python` runs them."""

import json
import re
import subprocess
import sys
import unittest
from pathlib import Path
from xml.etree import ElementTree

import chart

ROOT = Path(__file__).resolve().parent.parent
RUN = json.loads((ROOT / "docs/performance.json").read_text())


class Chart(unittest.TestCase):
    def test_the_picture_is_drawn_from_the_runs(self) -> None:
        drawn = subprocess.check_output([sys.executable, chart.__file__, *ROOT.glob("docs/performance*.json")], text=True)
        self.assertEqual((ROOT / "docs/pictures/performance.svg").read_text(), drawn)

    def test_each_setting_has_a_section_with_its_own_figures(self) -> None:
        fast = {"work": "w", "ours": 900, "peer": "p"}
        picture = ElementTree.fromstring(chart.draw([{**fast, "ours": 300, "sync_delay_ms": 2}, fast]))
        texts = [text.text for text in picture.findall("{*}text") if text.text not in (None, chart.OURS)]
        self.assertEqual(texts, ["The machine's own disk", "900", "Slow disks: each sync takes 2 ms longer", "300"])

    def test_the_readme_quotes_the_run(self) -> None:
        quoted = re.findall(r"^- ([\d,]+) .*\(`(.+)`\)", (ROOT / "README.md").read_text(), re.MULTILINE)
        self.assertTrue(quoted)
        rates = {pair["work"]: pair.get("ours") for pair in RUN}
        for figure, work in quoted:
            two_digits = float(f"{rates[work]:.2g}")
            self.assertEqual(figure, f"{two_digits:,.0f}", work)

    def test_latencies_are_drawn_where_compare_compares_them(self) -> None:
        rows = (ROOT / "loadgen/src/compare/rows.rs").read_text()
        self.assertEqual(chart.LATENCY_ROWS, set(re.findall(r'latency_row\(\s*"(.+?)"', rows)))
        pair = {"work": "commit-1", "ours": 500, "ours_p50_ms": 2, "peer": "p", "peer_rate": 250, "peer_p50_ms": 4}
        self.assertEqual(chart.panels([pair])[0].bars, [("Trine x3", 2), ("p", 4)])

    def test_a_load_has_a_panel_of_memory_and_one_of_time_and_idling_is_in_per_cent(self) -> None:
        pair = {"ours": 9, "ours_bytes": 300, "ours_server_us": 15_000, "peer": "p", "peer_bytes": 170, "peer_server_us": 2_000}
        drawn = chart.panels([{"work": "load-keys", **pair}, {"work": "idle", **pair}])
        self.assertEqual([[value for _, value in panel.bars] for panel in drawn], [[300, 170], [15_000, 2_000], [1.5, 0.2]])

    def test_bars_are_to_scale_and_an_absent_peer_has_none(self) -> None:
        rates = {"a <b>": 400.0, "absent": None}
        svg = chart.draw([{"work": "w", "ours": 200.0, "peer": peer, "peer_rate": rates[peer]} for peer in rates])
        picture = ElementTree.fromstring(svg)
        _background, *bars = picture.findall("{*}rect")
        self.assertEqual([bar.get("width") for bar in bars], ["95", "190"])
        self.assertEqual([text.text for text in picture.findall("{*}text")[1:]], ["Trine x3", "200", "a <b>", "400"])

    def test_a_peer_that_failed_too_often_for_a_ratio_has_no_bar(self) -> None:
        pair = {"work": "w", "ours": 300, "peer": "p", "peer_rate": 46, "ratio": None}
        self.assertEqual(chart.panels([pair])[0].bars, [("Trine x3", 300)])

    def test_a_run_in_which_trine_failed_is_refused(self) -> None:
        pair = {"work": "w", "ours": 300, "peer": "p", "peer_rate": 46, "ratio": None, "ours_failed": True}
        self.assertRaisesRegex(ValueError, "failed in w", chart.draw, [pair])

    def test_other_input_is_refused_in_one_line(self) -> None:
        for text in ["a table", "[]", '{"format": 1}', '[{"work": "w"}]']:
            command = [sys.executable, chart.__file__]
            ended = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
            self.assertEqual((ended.returncode, ended.stdout, ended.stderr.count("\n")), (1, "", 1), text)
            self.assertIn("compare --json", ended.stderr)
