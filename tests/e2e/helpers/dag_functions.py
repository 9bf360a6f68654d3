"""Functions and plans that the workers of the tests import."""

from __future__ import annotations

import os
import signal
from pathlib import Path
from typing import Any

import aft
from aft import dag

from daemon import until

PATIENCE_S = 240


@dag.function
def add(txn: aft.Transaction, key: str, *_after: object) -> str:
    """Add 1 to a key, so that a second run shows. Returns the node."""
    txn.put(key, b"%d" % (int(txn.get(key) or b"0") + 1))
    return txn.node


@dag.function
def add_and_die_once(txn: aft.Transaction, key: str, mark: str, *_after: object) -> str:
    node = add(txn, key)
    if not Path(mark).exists():
        Path(mark).touch()
        os.kill(os.getpid(), signal.SIGKILL)
    return node


@dag.function
def add_and_wait(txn: aft.Transaction, key: str, mark: str, *_after: object) -> str:
    """The first run writes its node into the file `mark`, and waits for the file `mark.go`."""
    node = add(txn, key)
    if not Path(mark).exists():
        Path(f"{mark}.new").write_text(node)
        Path(f"{mark}.new").rename(mark)
        until(Path(f"{mark}.go").exists, PATIENCE_S)
    return node


def diamond(prefix: str, trouble: str, mark: str) -> list[dag.Branch[str]]:
    """A source, two parallel functions and a sink. `trouble` names the second parallel function."""
    source = dag.call(add, f"{prefix}source")
    left = dag.call(add, f"{prefix}left", source)
    right = dag.call(globals()[trouble], f"{prefix}right", mark, source)
    return [source, left, right, dag.call(add, f"{prefix}source", left, right)]


def read(client: aft.Client, keys: list[str], after: aft.Result[Any]) -> object:
    """Read keys after a DAG, with retries."""
    return client.run(lambda txn: txn.get_many(keys), after=after.token, deadline=PATIENCE_S).value


def check_diamond(client: aft.Client, prefix: str, result: aft.Result[Any]) -> None:
    """Check that each function of the diamond has taken effect once."""
    keys = [f"{prefix}{name}" for name in ("source", "left", "right")]
    assert read(client, keys, result) == dict(zip(keys, (b"2", b"1", b"1"), strict=True))
