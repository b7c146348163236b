"""The tests of scopes with every bytecode in place of a sample, which takes minutes."""

from __future__ import annotations

import os
import unittest


def load_tests(loader: unittest.TestLoader, *_: object) -> unittest.TestSuite:
    os.environ["TRINE_EVERY_BYTECODE"] = "1"
    return loader.loadTestsFromNames(["tests.test_scopes", "tests.frameworks.with_scopes"])
