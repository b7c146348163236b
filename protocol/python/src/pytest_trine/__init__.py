"""The plugin for pytest. pytest loads it in every project that has the package, so it imports `trine` only once a test needs the fixture.

It provides the fixture `trine_node`, and the *guard*, which refuses Trine's calls in other tests so that none reaches a real cluster.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from trine.fixture import Node

FIXTURE = "trine_node"
GUARDS = ("auto", "always", "never")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("trine_binary", f"the program `trine` for {FIXTURE}; the variable TRINE_BINARY comes first")
    parser.addini("trine_guard", f"when clients of Trine are refused outside of {FIXTURE}: {', '.join(GUARDS)}", default="auto")


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    if early_config.getini("trine_guard") == "always":
        _guard(early_config)


# Before `-k` and `-m` deselect the tests that use the fixture.
@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if (guard := config.getini("trine_guard")) not in GUARDS:
        raise pytest.UsageError(f"trine_guard is {guard!r}, expected one of {', '.join(GUARDS)}")
    users = [names for item in items if FIXTURE in (names := getattr(item, "fixturenames", []))]
    for names in users:
        # The node comes first and goes last, so the other fixtures can use it without naming it.
        names.sort(key=lambda name: name != FIXTURE)
    # A conftest.py that names this plugin loads it too late for the hook above.
    if guard == "always" or (guard == "auto" and users):
        _guard(config)


def _guard(config: pytest.Config) -> None:
    from trine.fixture.detour import Detour

    config.add_cleanup(Detour(None).close)


def _binary(config: pytest.Config) -> str:
    setting = config.getini("trine_binary")
    return os.environ.get("TRINE_BINARY") or str(setting and config.rootpath / setting)


# `wrapper=True` would keep pytest from starting with a pluggy before 1.1.
@pytest.hookimpl(hookwrapper=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> Iterator[None]:
    if request.scope == "function" or "trine.fixture" not in sys.modules:
        yield
        return
    from trine.fixture.detour import wider_setup

    with wider_setup(request.addfinalizer, _binary(request.config)):
        yield


@pytest.fixture
def trine_node(request: pytest.FixtureRequest, pytestconfig: pytest.Config) -> Iterator[Node]:
    """An empty node of Trine for this test, which all clients of the process use."""
    from trine.fixture import Node, NoServer

    if "event_loop" in request.fixturenames:
        # Before version 1, pytest-asyncio closes this loop with its connections open, so the loop has to outlast the node.
        request.getfixturevalue("event_loop")
    try:
        node = Node(_binary(pytestconfig))
    except NoServer as error:
        raise pytest.fail.Exception(str(error), pytrace=False) from None
    yield node
    node.close()
