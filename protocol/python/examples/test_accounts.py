"""The tests of accounts.py, each on a node of its own. They need pytest and httpx2."""

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from unittest.mock import Mock, call

import accounts
import pytest
from accounts import t
from fastapi.testclient import TestClient

from trine.fixture import Node


@pytest.fixture
def post(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Stands for the provider of mail and the ledger."""
    monkeypatch.setattr(accounts, "post", mock := Mock())
    return mock


@pytest.fixture
def web(trine_node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[TestClient]:
    """The application at noon, far from its nightly job. Ann owes 700 cents, and Bob nothing."""
    trine_node.advance(trine_node.now().replace(hour=12) + timedelta(days=1))
    monkeypatch.setenv("ACCOUNTS_DB", str(tmp_path / "accounts.db"))
    with TestClient(accounts.app) as web:
        web.put("/customers/1", json={"email": "ann", "owes": 700})
        web.put("/customers/2", json={"email": "bob", "owes": 0})
        yield web


def test_a_booking_is_retried_after_ten_minutes(trine_node: Node, web: TestClient, post: Mock) -> None:
    post.side_effect = [ConnectionError("the ledger is down"), None]
    assert web.post("/customers/1/payments?cents=200").json()["owes"] == 500
    [first] = trine_node.run(t, check=False)
    assert isinstance(first.error, ConnectionError)
    assert trine_node.run(t, advance=timedelta(minutes=9)) == []
    [second] = trine_node.run(t, advance=timedelta(minutes=1))
    assert (second.attempt, second.state) == (2, "done")
    assert post.call_args.args[1]["cents"] == 200


def test_a_debtor_is_reminded_each_night_until_she_pays(trine_node: Node, web: TestClient, post: Mock) -> None:
    trine_node.run(t, advance=timedelta(days=3))
    assert post.call_args_list == [call("MAIL_URL", {"to": "ann", "text": "You owe 700 cents"})] * 3
    web.post("/customers/1/payments?cents=700")
    assert [one.task for one in trine_node.run(t, advance=timedelta(days=1))] == ["accounts:book", "accounts:remind"]


def test_the_mails_of_one_customer_hold_up_no_other(trine_node: Node, web: TestClient, post: Mock) -> None:
    for customer in [1] * 11 + [2]:
        web.post(f"/customers/{customer}/mails?text=news")
    assert len(trine_node.run(t, advance=10)) == 12
    assert post.call_args.args[1]["to"] == "ann"


def test_an_export_that_is_started_twice_runs_once(trine_node: Node, web: TestClient) -> None:
    job = web.post("/customers/1/export?pages=2").json()["job"]
    assert web.post("/customers/1/export").json() == {"job": job, "duplicate": True}
    assert len(trine_node.run(t)) == 1
    assert web.get(f"/exports/{job}/file").json() == "2 pages for customer 1"
