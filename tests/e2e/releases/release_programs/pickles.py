"""Prints pickles of the client in ``PYTHONPATH``: each public name, and an object of each kind."""

import importlib
import json
import pickle
import pkgutil
import pprint
import sys

import aft
import aft.aio

ipc_dir = sys.argv[1]
names = {}
for found in pkgutil.walk_packages(aft.__path__, "aft."):
    if "._" in found.name or found.name.endswith((".ray", ".dask", ".celery")):
        continue
    module = importlib.import_module(found.name)
    names |= {f"{found.name}:{name}": getattr(module, name) for name in getattr(module, "__all__", ())}
names |= {f"aft:{name}": getattr(aft, name) for name in aft.__all__}
names = {name: one for name, one in names.items() if hasattr(one, "__code__") or isinstance(one, type)}

objects = {
    "token": aft.Token("a.1", "node", (b"commit",)),
    "result": aft.Result("id", 7, False, 1),
    "policy": aft.RetryPolicy(3),
    "error": aft.OutcomeUnknown("lost", "id"),
    "async client": aft.aio.AsyncClient(ipc_dir, deadline=7),
    "function": aft.transactional(retries=2)(pprint.saferepr),
}
if hasattr(aft, "Map"):
    client = aft.Client(ipc_dir, isolation="serializable", codec=aft.JSON)
    objects |= {
        "message": aft.Message("17", "orders", b"lamp"),
        "info": aft.SidecarInfo("0.2.0", "serializable", True, 1, 2, 3),
        "credentials": aft.Credentials(token="secret"),
        "client": client,
        "map": client.map("stock/"),
        "async map": objects["async client"].map("stock/"),
        "remote client": aft.Client("http://127.255.0.1:1"),
        "remote async client": aft.aio.AsyncClient("http://127.255.0.1:1"),
    }
parts = [{key: pickle.dumps(one).hex() for key, one in part.items()} for part in (names, objects)]
json.dump(parts, sys.stdout)
