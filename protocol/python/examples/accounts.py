"""Customer accounts in FastAPI, with workers: mail with retries and a rate for each customer, a nightly job, an export that is unique, shows its
progress and can be cancelled, a cached profile, and a lock around a payment.

    uvicorn accounts:app --port 8080
    trine-worker accounts:t
    pytest test_accounts.py

The data is in the SQLite file of ACCOUNTS_DB. A mail is posted to MAIL_URL and a payment to LEDGER_URL, or else printed.
"""

import asyncio
import json
import os
import sqlite3
import urllib.request
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import Any
from urllib.error import HTTPError

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel, NonNegativeInt, PositiveInt

import trine

t = trine.connect(cache_any=True)


async def sql(statement: str, *values: object) -> list[Any]:
    def execute() -> list[Any]:
        with closing(sqlite3.connect(os.environ.get("ACCOUNTS_DB", "accounts.db"), timeout=30)) as database, database:
            database.execute("CREATE TABLE IF NOT EXISTS customers (id INTEGER PRIMARY KEY, email, owes, token DEFAULT 0)")
            return database.execute(statement, values).fetchall()

    return await asyncio.to_thread(execute)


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
    rows = await sql("SELECT email, owes FROM customers WHERE id = ?", customer)
    return Profile(email=rows[0][0], owes=rows[0][1]) if rows else None


@app.get("/customers/{customer}")
async def get_customer(customer: int) -> Profile:
    found = await profile(customer)
    if found is None:
        raise HTTPException(404, "no such customer")
    return found


@app.put("/customers/{customer}")
async def put_customer(customer: int, new: Profile) -> Profile:
    await sql("INSERT INTO customers (id, email, owes) VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE SET email = ?2, owes = ?3", customer, new.email, new.owes)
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
def book(customer: int, cents: int, payment: int) -> None:
    """The ledger tells a repeated booking by its customer and payment."""
    post("LEDGER_URL", {"customer": customer, "cents": cents, "payment": payment})


@app.post("/customers/{customer}/payments")
async def pay(customer: int, cents: PositiveInt) -> Profile:
    async with t.lock(f"payments/{customer}", wait=10) as lock:
        rows = await sql("UPDATE customers SET token = ?1 WHERE id = ?2 AND token < ?1 RETURNING owes", lock.token, customer)
        if not rows or rows[0][0] < cents:
            raise HTTPException(409, "the customer owes less")
        if not await sql("UPDATE customers SET owes = owes - ? WHERE id = ? AND token = ? RETURNING id", cents, customer, lock.token):
            raise HTTPException(503, "another payment came between")
    await profile.invalidate(customer)
    await book.send(customer, cents, lock.token)
    return await get_customer(customer)


@app.exception_handler(trine.NotDone)
@app.exception_handler(trine.LockTimeout)
async def unavailable(_: Request, error: trine.TrineError) -> JSONResponse:
    return JSONResponse({"detail": error.message}, 503)
