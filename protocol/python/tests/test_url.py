"""The URL of a cluster."""

from __future__ import annotations

import os
import tempfile
import traceback
import unittest
from pathlib import Path
from typing import Any
from unittest.mock import patch

import trine
from trine._client.url import Url, locate


def settings_of(*endpoints: Any, **options: Any) -> tuple[list[str], bytes]:
    caller: Any = trine.connect(*endpoints, **options).caller
    return caller.settings.endpoints, caller.settings.credentials


class Urls(unittest.TestCase):
    def test_it_names_the_nodes_and_the_token(self) -> None:
        for url in ("trine://:a%2Fb@one/[::1]:7?priorities=redis", ["trine://:a%2Fb@one/[::1]:7/\n"]):
            self.assertEqual(settings_of(url), (["one:4101", "[::1]:7"], b"a/b"))
        self.assertEqual(settings_of("trine://:a@one", credentials="b"), (["one:4101"], b"b"))

    def test_the_variable_serves_only_a_url_without_nodes(self) -> None:
        with patch.dict(os.environ, TRINE_ENDPOINTS="trine://:a@one?priorities=redis"):
            self.assertEqual([settings_of(), settings_of("trine://")], [(["one:4101"], b"a")] * 2)
            self.assertEqual(locate("trine://:b@/2"), Url("one", "b", priorities="redis", number=2))
            self.assertEqual([settings_of("two"), settings_of("trine://two")], [(["two:4101"], b"")] * 2)

    def test_a_number_may_be_appended_to_any_url(self) -> None:
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "2").touch()
            urls = {
                "trine://one/1": Url("one", number=1),
                "trine://one//1?prefix=shop.": Url("one", prefix="shop.", number=1),
                "trine://one?priorities=redis/1": Url("one", priorities="redis", number=1),
                "trine://one?prefix=shop./1": Url("one", prefix="shop./1"),
                f"trine://one?tls_dir={folder}/1": Url("one", tls_dir=folder, number=1),
                f"trine://one?tls_dir={folder}/2": Url("one", tls_dir=f"{folder}/2"),
            }
            self.assertEqual({url: locate(url) for url in urls}, urls)

    def test_the_client_says_that_it_does_not_apply_a_prefix(self) -> None:
        for url in ("trine://one?prefix=shop.", "trine://one/1"):
            with self.assertLogs("trine") as logs:
                trine.connect(url)
            self.assertRegex(logs.output[0], "this client uses names as you write them")

    def test_a_wrong_url_gets_the_right_form_and_hides_its_token(self) -> None:
        tails = ["@one,two", "@1/one", "@one:0", "@one?ssl=1", "@one?prefix=", "@one/1?priorities=redis/2", "/x@one", "?secret=x@one"]
        urls = [*(f"trine://:secret{tail}" for tail in tails), "redis://:secret@one", "trine://secret@one", "trine://a:1?secret@one"]
        for url in [*urls, ["trine://:secret@one", "trine://two"]]:
            with self.subTest(url), self.assertRaisesRegex(ValueError, "trine://node1:4101/node2") as raised:
                trine.connect(url)
            self.assertNotIn("secret", "".join(traceback.format_exception(raised.exception)))
        self.assertNotIn("secret", repr(locate("trine://:secret@one")))
