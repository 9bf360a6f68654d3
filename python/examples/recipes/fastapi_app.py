"""A handler of FastAPI that commits before it answers. Run: uvicorn --factory fastapi_app:create_app"""

import contextlib
import os
from collections.abc import AsyncIterator
from typing import Annotated

from fastapi import FastAPI, Header, HTTPException, Request
from fastapi.responses import JSONResponse

import aft
import aft.aio

STORE = os.environ.get("STORE_URL", "shop-data")


def create_app(client: aft.aio.AsyncClient | None = None) -> FastAPI:
    @contextlib.asynccontextmanager
    async def with_sidecar(app: FastAPI) -> AsyncIterator[None]:
        async with await aft.aio.start(STORE) as app.state.client:
            yield

    app = FastAPI(lifespan=None if client else with_sidecar)
    app.state.client = client

    @app.post("/orders/{item}", status_code=201)
    async def order(item: str, idempotency_key: Annotated[str, Header()]) -> dict[str, int] | None:
        async def take_one(txn: aft.aio.AsyncTransaction) -> dict[str, int]:
            stock = int(await txn.get(f"stock/{item}") or b"0")
            if stock == 0:
                raise HTTPException(409, "sold out")  # Aborts the transaction.
            await txn.put(f"stock/{item}", b"%d" % (stock - 1))
            await txn.put(f"order/{idempotency_key}", item.encode())
            return {"left": stock - 1}

        sidecar: aft.aio.AsyncClient = app.state.client
        # `run` returns after the commit. A repeated request gets the stored value of the first one.
        result = await sidecar.run(
            take_one,
            id=f"order/{idempotency_key}",
            fingerprint=item,
            deadline=10,
        )
        return result.value

    @app.exception_handler(aft.AftError)
    async def refuse(request: Request, error: aft.AftError) -> JSONResponse:
        if isinstance(error, aft.InvalidRequest):  # Such as one key for two different orders.
            return JSONResponse({"detail": error.message}, 422)
        # The order may have taken effect. With the same key, the caller can safely ask again.
        return JSONResponse(
            {"detail": "repeat with the same Idempotency-Key"}, 503, {"Retry-After": "1"}
        )

    return app
