"""The tests of accounts.py, each with a node and a database of its own. They need pytest, httpx2, and a Postgres that PGHOST and PGUSER name.

    pg_virtualenv pytest test_accounts.py  # Debian and Ubuntu start a Postgres for one command
"""

import uuid
from collections.abc import Iterator
from datetime import timedelta
from typing import Any
from unittest.mock import ANY, Mock, call

import accounts
import psycopg
import pytest
from accounts import t
from fastapi.testclient import TestClient

from trine.fixture import Node

Database = psycopg.Connection[Any]


@pytest.fixture
def post(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Stands for the provider of mail and the ledger."""
    monkeypatch.setattr(accounts, "post", mock := Mock())
    return mock


@pytest.fixture
def database(monkeypatch: pytest.MonkeyPatch) -> Iterator[Database]:
    name = f"test_{uuid.uuid4().hex}"
    with psycopg.connect(dbname="postgres", autocommit=True) as server:
        server.execute(f"CREATE DATABASE {name}")
        monkeypatch.setenv("ACCOUNTS_DB", f"dbname={name}")
        accounts.create_tables()
        with psycopg.connect(dbname=name, autocommit=True) as database:
            yield database
        server.execute(f"DROP DATABASE {name} WITH (FORCE)")


@pytest.fixture
def web(trine_node: Node, database: Database) -> Iterator[TestClient]:
    """The application at noon, far from its nightly job. Ann owes 700 cents, and Bob nothing."""
    trine_node.advance(trine_node.now().replace(hour=12) + timedelta(days=1))
    with TestClient(accounts.app) as web:
        web.put("/customers/1", json={"email": "ann", "owes": 700})
        web.put("/customers/2", json={"email": "bob", "owes": 0})
        yield web


def test_a_booking_is_retried_after_ten_minutes(trine_node: Node, web: TestClient, database: Database, post: Mock) -> None:
    post.side_effect = [ConnectionError("the ledger is down"), None]
    assert web.post("/customers/1/payments?cents=200").json()["owes"] == 500
    assert trine_node.relay(database) == 1
    [first] = trine_node.run(t, check=False)
    assert isinstance(first.error, ConnectionError)
    assert trine_node.run(t, advance=timedelta(minutes=9)) == []
    [second] = trine_node.run(t, advance=timedelta(minutes=1))
    assert (second.attempt, second.state) == (2, "done")
    assert post.call_args.args[1]["cents"] == 200


def test_a_payment_whose_booking_cannot_be_stored_is_rolled_back(web: TestClient, database: Database) -> None:
    database.execute("ALTER TABLE trine_outbox ADD CHECK (false)")
    with pytest.raises(psycopg.IntegrityError):
        web.post("/customers/1/payments?cents=200")
    assert database.execute("SELECT owes FROM customers WHERE id = 1").fetchall() == [(700,)]


def test_a_quick_payment_earns_a_bonus_after_thirty_days(trine_node: Node, web: TestClient, database: Database, post: Mock) -> None:
    web.post("/customers/1/bonus")
    trine_node.run(t, advance=timedelta(days=6))
    web.post("/customers/1/payments?cents=700")
    trine_node.relay(database)
    trine_node.run(t, advance=timedelta(days=29), queues=["ledger", "bonuses"])
    assert ["5%" in one.args[1].get("text", "") for one in post.call_args_list].count(True) == 1
    post.reset_mock()
    post.side_effect = [ConnectionError("the answer is lost"), None]
    trine_node.run(t, advance=timedelta(days=2), check=False)
    first, second = post.call_args_list
    assert first == second == call("LEDGER_URL", {"customer": 1, "cents": -35, "key": ANY})


def test_a_late_payment_earns_no_bonus(trine_node: Node, web: TestClient, database: Database, post: Mock) -> None:
    web.post("/customers/1/bonus")
    trine_node.run(t, advance=timedelta(days=8), queues=["bonuses"])
    web.post("/customers/1/payments?cents=700")
    trine_node.relay(database)
    trine_node.run(t, advance=timedelta(days=31), queues=["ledger", "bonuses"])
    assert [one.args[1]["cents"] for one in post.call_args_list] == [700]


def test_a_debtor_is_reminded_each_night_until_she_pays(trine_node: Node, web: TestClient, database: Database, post: Mock) -> None:
    trine_node.run(t, advance=timedelta(days=3))
    assert post.call_args_list == [call("MAIL_URL", {"to": "ann", "text": "You owe 700 cents"})] * 3
    web.post("/customers/1/payments?cents=700")
    trine_node.relay(database)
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
