"""A shop in FastAPI: prices from the client-side cache, a stock under a fenced lock, and invoices from a worker.

    uvicorn shop:app --port 8080
    trine-worker shop:t
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel, NonNegativeInt, PositiveInt

import trine

t = trine.connect()


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with t:
        yield


app = FastAPI(lifespan=lifespan)


class Item(BaseModel):
    cents: PositiveInt
    stock: NonNegativeInt


def name_of(item: int) -> str:
    """The key and the lock of an item. Their tag puts both into one group, which can then check the token of a write."""
    return f"{{item-{item}}}"


@t.task(queue="invoices", keep=3600)
async def invoice(item: int, count: int, cents: int) -> str:
    return f"{count} of item {item}: {count * cents} cents"


@app.put("/items/{item}")
async def put_item(item: int, new: Item) -> Item:
    async with t.lock(name_of(item), wait=5) as lock:
        await t.cache.set(name_of(item), new.model_dump_json(), if_token=lock)
    return new


@app.get("/items/{item}")
async def get_item(item: int) -> Item:
    stored = await t.near.get(name_of(item))  # from memory, until any process writes it
    if stored is None:
        raise HTTPException(404, "no such item")
    return Item.model_validate_json(stored)


@app.post("/items/{item}/orders", status_code=202)
async def order(item: int, count: PositiveInt = 1) -> dict[str, int]:
    async with t.lock(name_of(item), wait=5) as lock:
        found = await get_item(item)
        if found.stock < count:
            raise HTTPException(409, f"{found.stock} are left")
        found.stock -= count
        await t.cache.set(name_of(item), found.model_dump_json(), if_token=lock)  # refused if the lock is another's by now
    return {"invoice": (await invoice.send(item, count, found.cents)).id}


@app.get("/invoices/{number}")
async def get_invoice(number: PositiveInt) -> str:
    try:
        return await invoice.result(number, timeout=20)
    except TimeoutError:
        raise HTTPException(404, "no such invoice yet") from None


@app.exception_handler(trine.NotDone)
@app.exception_handler(trine.LockTimeout)
async def unavailable(_: Request, error: trine.TrineError) -> JSONResponse:
    return JSONResponse({"detail": error.message}, 503)
