"""Customer accounts in FastAPI and Postgres, with workers: mail with retries and a rate for each customer, a nightly job, an export that is unique,
shows its progress and can be cancelled, a cached profile, a payment with a lock and the outbox, and a bonus whose steps take weeks.

    export ACCOUNTS_DB=postgresql:///accounts
    python accounts.py  # creates the tables
    uvicorn accounts:app --port 8080
    trine-worker accounts:t --outbox $ACCOUNTS_DB

A mail is posted to MAIL_URL and a booking to LEDGER_URL, or else printed.
"""

import asyncio
import json
import os
import urllib.request
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from typing import Any
from urllib.error import HTTPError

import psycopg
from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel, NonNegativeInt, PositiveInt

import trine
import trine.outbox

t = trine.connect()


def create_tables() -> None:
    with psycopg.connect(os.environ["ACCOUNTS_DB"]) as database:
        database.execute("CREATE TABLE IF NOT EXISTS customers (id bigint PRIMARY KEY, email text, owes bigint, token bigint DEFAULT 0)")
        database.execute(trine.outbox.SCHEMA)


@asynccontextmanager
async def transaction() -> AsyncIterator[psycopg.AsyncConnection[Any]]:
    """Commits at its end. A busy application would take the connection from a pool."""
    async with await psycopg.AsyncConnection.connect(os.environ["ACCOUNTS_DB"]) as database:
        yield database


async def sql(statement: str, *values: object) -> list[Any]:
    async with transaction() as database:
        cursor = await database.execute(statement, values)
        return await cursor.fetchall() if cursor.description else []


def post(variable: str, body: dict[str, object]) -> None:
    if url := os.environ.get(variable):
        urllib.request.urlopen(url, json.dumps(body).encode(), timeout=30).close()
    else:
        print(body, flush=True)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with t:
        yield


app = FastAPI(lifespan=lifespan)


# A cached profile: each process reads it from its own memory, and none reads an old one.


class Profile(BaseModel):
    email: str
    owes: NonNegativeInt


@t.cached("profile:{customer}", ttl=3600)
async def profile(customer: int) -> Profile | None:
    rows = await sql("SELECT email, owes FROM customers WHERE id = %s", customer)
    return Profile(email=rows[0][0], owes=rows[0][1]) if rows else None


@app.get("/customers/{customer}")
async def get_customer(customer: int) -> Profile:
    found = await profile(customer)
    if found is None:
        raise HTTPException(404, "no such customer")
    return found


@app.put("/customers/{customer}")
async def put_customer(customer: int, new: Profile) -> Profile:
    upsert = "INSERT INTO customers VALUES (%s, %s, %s) ON CONFLICT (id) DO UPDATE SET email = excluded.email, owes = excluded.owes"
    await sql(upsert, customer, new.email, new.owes)
    await profile.invalidate(customer)
    return new


# Mail: retries, and a rate for each customer over all workers.


@t.on_worker_start
async def limit_mail() -> None:
    await t.queue("mail").amend(rate="5/s", limit_by="tenant")


@t.task(queue="mail", max_deliveries=5, back_off=(0.5, 600), timeout=60)
def mail(to: str, text: str) -> None:
    try:
        post("MAIL_URL", {"to": to, "text": text})
    except HTTPError as error:
        if error.code == 429:  # This uses up no attempt, and the customer's other mails wait too.
            raise trine.Snooze(float(error.headers.get("Retry-After", 60)), hold=True) from error
        raise


@app.post("/customers/{customer}/mails", status_code=202)
async def post_mail(customer: int, text: str) -> dict[str, int]:
    sent = await mail.options(tenant=str(customer)).send((await get_customer(customer)).email, text)
    return {"job": sent.id}


# A nightly job: once, however many workers run.


@t.cron("0 3 * * *", tz="Europe/Berlin", queue="nightly")
async def remind(job: trine.Job) -> None:
    for customer, email, owes in await sql("SELECT id, email, owes FROM customers WHERE owes > 0"):
        # A second attempt of this job repeats no reminder.
        await mail.options(tenant=str(customer), dedup_id=f"remind:{job.id}:{customer}").send(email, f"You owe {owes} cents")


# An export: one at a time for each customer, with progress and cancel.


@t.task(queue="exports", unique="export:{customer}", keep=3600)
async def export(job: trine.Job, customer: int, pages: int = 10) -> str:
    for page in range(await job.bookmark(0), pages):
        await asyncio.sleep(0.05)  # renders the page
        await job.save(page + 1)
    return f"{pages} pages for customer {customer}"


@app.post("/customers/{customer}/export", status_code=202)
async def start_export(customer: int, pages: PositiveInt = 10) -> dict[str, int | bool]:
    sent = await export.send(customer, pages)
    return {"job": sent.id, "duplicate": sent.duplicate}


@app.delete("/customers/{customer}/export")
async def cancel_export(customer: int) -> bool:
    return await export.cancel(export.unique_key(customer))


@app.get("/exports/{job}")
async def get_export(job: PositiveInt) -> dict[str, str | int]:
    status = await export.state(job)
    return {"state": status.state, "pages": status.progress or 0}


@app.get("/exports/{job}/file")
async def get_file(job: PositiveInt) -> str:
    try:
        return await export.result(job, timeout=30)
    except (trine.NoResult, trine.Dead) as error:
        raise HTTPException(410, str(error)) from None
    except TimeoutError:
        raise HTTPException(504, "the export is not done yet") from None


# A payment: one at a time for each customer. The database refuses the write of a process that has lost its lock to a later payment.


@t.task(queue="ledger", max_deliveries=6, back_off=600)
async def book(customer: int, cents: int, payment: int) -> None:
    await enter(customer, cents, idempotency_key=f"payment:{customer}:{payment}")
    with suppress(trine.NoSuchJob):  # The customer has no offer.
        await bonus.signal(bonus.unique_key(customer), "paid", cents)


async def enter(customer: int, cents: int, idempotency_key: str) -> None:
    """The ledger tells a repeated entry by its key."""
    await asyncio.to_thread(post, "LEDGER_URL", {"customer": customer, "cents": cents, "key": idempotency_key})


@app.post("/customers/{customer}/payments")
async def pay(customer: int, cents: PositiveInt) -> Profile:
    async with t.lock(f"payments/{customer}", wait=10) as lock:
        rows = await sql("UPDATE customers SET token = %s WHERE id = %s AND token < %s RETURNING owes", lock.token, customer, lock.token)
        if not rows or rows[0][0] < cents:
            raise HTTPException(409, "the customer owes less")
        async with transaction() as database:
            paid = await database.execute("UPDATE customers SET owes = owes - %s WHERE id = %s AND token = %s", (cents, customer, lock.token))
            if not paid.rowcount:
                raise HTTPException(503, "another payment came between")
            # The job is a row of the outbox, so the payment and its booking commit together.
            await book.options(via=database).send(customer, cents, lock.token)
    await profile.invalidate(customer)
    return await get_customer(customer)


# A bonus for a quick payment: the job takes weeks, holds no worker while it waits, and resumes at its step after a crash.


async def offer(customer: int, idempotency_key: str) -> None:
    email = (await get_customer(customer)).email
    await mail.options(tenant=str(customer), dedup_id=idempotency_key).send(email, "Pay within a week, and get 5% back after 30 days")


@t.task(queue="bonuses", unique="bonus:{customer}")
async def bonus(job: trine.Job, customer: int) -> None:
    await job.step("offer", offer, customer)
    try:
        cents = await job.wait("paid", timeout=timedelta(weeks=1))
    except TimeoutError:
        return
    await job.sleep("hold back", timedelta(days=30))
    await job.step("pay back", enter, customer, -(cents // 20))


@app.post("/customers/{customer}/bonus", status_code=202)
async def offer_bonus(customer: int) -> dict[str, int]:
    await get_customer(customer)
    return {"job": (await bonus.send(customer)).id}


@app.exception_handler(trine.NotDone)
@app.exception_handler(trine.LockTimeout)
async def unavailable(_: Request, error: trine.TrineError) -> JSONResponse:
    return JSONResponse({"detail": error.message}, 503)


if __name__ == "__main__":
    create_tables()
