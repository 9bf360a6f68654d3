"""A bank stays right while 200 short-lived processes, each with its sidecar, are frozen and killed."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import aft
import pytest

from children import SHARED, Stores, options_of
from daemon import BINARY, Daemon
from short_lived_bank import ACCOUNTS, OPENING_BALANCE, audit

#: Half of the processes run on each store.
PROCESSES = 100


@pytest.mark.parametrize("kind", SHARED)
def test_the_bank_stays_right(kind: str, stores: Stores, start: Callable[..., Daemon]) -> None:
    url = stores.url(kind)
    resident = aft.Client(start(*options_of(url)).ipc, codec=aft.JSON, fresh=True)
    resident.put_many(dict.fromkeys(ACCOUNTS, OPENING_BALANCE))
    platform = Path(__file__).parents[1] / "helpers/short_lived_bank.py"
    command = [sys.executable, str(platform), BINARY, url, str(PROCESSES)]
    ended = subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=600)
    seen = json.loads(ended.stdout)
    assert seen["faults"] == []
    assert min(seen["freezes"], seen["kills"], len(seen["confirmed"])) >= 10, seen
    assert set(seen["confirmed"]) <= resident.run(audit).value.keys()
