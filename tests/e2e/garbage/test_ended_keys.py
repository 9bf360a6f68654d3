"""A key that has ended leaves the store, also if its commit has written other keys."""

from __future__ import annotations

import json
from collections.abc import Callable

import aft

from daemon import Daemon, run, until
from test_deleted_keys import store

__all__ = ["store"]

SWEEPS_SOON = (
    "--txn-timeout",
    "1s",
    "--txn-lifetime",
    "1s",
    "--clock-bound",
    "1s",
    "--sweep-each",
    "0.2s",
)


def test_an_ended_key_leaves_while_its_commit_stays(
    start: Callable[..., Daemon], store: list[str]
) -> None:
    daemon = start(*store, *SWEEPS_SOON)

    def order(txn: aft.Transaction) -> None:
        txn.put("order", b"paid")
        txn.put("upload", b"private", ttl=0.5)
        txn.delete("due")

    def stored_versions() -> int:
        shown = run("inspect", "--node", daemon.admin_address, "--json")
        return int(json.loads(shown.stdout)["usage"]["versions"])

    with aft.Client(daemon.ipc) as client:
        client.put("due", b"held")
        client.run(order)
        until(lambda: stored_versions() == 1)
        assert daemon.terminate() == 0
    with aft.Client(start(*store, *SWEEPS_SOON).ipc) as client:
        assert list(client.items("")) == [("order", b"paid")]
