"""The recipes for AWS Lambda and Cloud Run, as docs/library.md has them."""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import aft

from children import Network, Stores
from daemon import BINARY
from pages import blocks_of
from runtime_api import Instance

BLOCKS = blocks_of("docs/library.md")


def save(name: str, place: Path) -> None:
    (block,) = (block for block in BLOCKS if block.file_name == name)
    (place / name).write_text(block.text)


def test_lambda_places_each_order_once(stores: Stores, place: Path) -> None:
    url = stores.url("postgres")
    save("handler.py", place)
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Network(url)))
        environment = {"STORE_URL": network.url, "AFT_BIN": BINARY}
        one, other = (
            stack.enter_context(contextlib.closing(Instance(place, environment))) for _ in range(2)
        )
        shop = stack.enter_context(aft.start(url, program=BINARY, codec=aft.JSON))
        shop.put("stock/lamp", 5)
        for order in range(6):
            event = {"order": order, "item": "lamp"}
            wanted = {"placed": True, "left": 4 - order} if order < 5 else {"placed": False}
            if order == 3:
                network.drop_connections()
            # The duplicate comes at the same time, or later.
            for instances in [(one, other)] if order % 2 else [(one,), (other,), (one,)]:
                for instance in instances:
                    instance.deliver(event)
                assert [instance.response() for instance in instances] == [wanted] * len(instances)
        assert shop.get("stock/lamp") == 0
        assert len(list(shop.scan("order/"))) == 5


def test_cloud_run_serves_with_forked_workers(stores: Stores, place: Path) -> None:
    url = stores.url("redis")
    save("main.py", place)
    (dockerfile,) = (block.text for block in BLOCKS if block.language == "dockerfile")
    (options,) = re.findall(r"CMD exec gunicorn --bind :\$PORT (.*)", dockerfile)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"http://127.0.0.1:{listener.getsockname()[1]}/orders/lamp"
        server = subprocess.Popen(
            [sys.executable, "-m", "gunicorn", "--bind", f"fd://{listener.fileno()}", *options.split()],
            cwd=place,
            env={**os.environ, "STORE_URL": url, "AFT_BIN": BINARY, "HOME": str(place)},
            pass_fds=[listener.fileno()],
        )
    stores.stack.callback(server.wait)
    stores.stack.callback(server.terminate)

    def is_placed(order: int) -> bool:
        request = urllib.request.Request(address, b"", {"Idempotency-Key": f"order-{order}"})
        with urllib.request.urlopen(request, timeout=60) as response:
            return bool(json.load(response)["placed"])

    with aft.start(url, program=BINARY, codec=aft.JSON) as shop, ThreadPoolExecutor(6) as threads:
        shop.put("stock/lamp", 10)
        assert all(threads.map(is_placed, [*range(8)] * 2))
        assert shop.get("stock/lamp") == 2
