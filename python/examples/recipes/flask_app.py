"""A handler of Flask that commits before it answers. Run: flask --app flask_app run"""

import os

from flask import Flask, abort, request
from flask.typing import ResponseReturnValue

import aft

STORE = os.environ.get("STORE_URL", "shop-data")


def create_app(client: aft.Client | None = None) -> Flask:
    app, sidecar = Flask(__name__), client or aft.start(STORE)

    @app.post("/orders/<item>")
    def order(item: str) -> ResponseReturnValue:
        key = request.headers.get("Idempotency-Key") or abort(422, "Idempotency-Key is missing")

        def take_one(txn: aft.Transaction) -> dict[str, int]:
            stock = int(txn.get(f"stock/{item}") or b"0")
            if stock == 0:
                abort(409, "sold out")  # Raises, and so aborts the transaction.
            txn.put(f"stock/{item}", b"%d" % (stock - 1))
            txn.put(f"order/{key}", item.encode())
            return {"left": stock - 1}

        # `run` returns after the commit. A repeated request gets the stored value of the first one.
        result = sidecar.run(take_one, id=f"order/{key}", fingerprint=item, deadline=10)
        return result.value or {}, 201

    @app.errorhandler(aft.AftError)
    def refuse(error: aft.AftError) -> ResponseReturnValue:
        if isinstance(error, aft.InvalidRequest):  # Such as one key for two different orders.
            return {"detail": error.message}, 422
        # The order may have taken effect. With the same key, the caller can safely ask again.
        return {"detail": "repeat with the same Idempotency-Key"}, 503, {"Retry-After": "1"}

    return app
