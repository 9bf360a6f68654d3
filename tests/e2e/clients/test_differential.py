"""All clients and the fake answer a random program as the model does.

`AFT_SEED` chooses another program.
`scripts/testing/typescript` and `cargo build --examples` build the drivers.
"""

from __future__ import annotations

import os
import reprlib
from pathlib import Path
from typing import Any

import aft
import pytest
from aft.aio import AsyncClient
from aft.testing import FakeAft

from daemon import BINARY
from differential import drivers
from differential.model import Model
from differential.programs import Author, Call
from test_typescript import BUILT

SEED = int(os.environ.get("AFT_SEED", "1"))
CALLS = 400
#: The fake has the default limit. With such a value, a busy sidecar would miss its deadline.
FAKE_VALUE_BYTES_MAX = 64 << 20
VALUE_BYTES_MAX = 2 << 20
RUST = Path(BINARY).parent / "examples/client_driver"

DRIVERS = {
    "python": lambda ipc: drivers.of_blocking(aft.Client(ipc(), deadline=60)),
    "asyncio": lambda ipc: drivers.of_asyncio(AsyncClient(ipc(), deadline=60)),
    "typescript": lambda ipc: drivers.of_program("node", str(BUILT / "test/driver.ts"), ipc()),
    "rust": lambda ipc: drivers.of_program(str(RUST), ipc()),
    "fake": lambda _: drivers.of_blocking(FakeAft().client()),
    "fake with asyncio": lambda _: drivers.of_asyncio(FakeAft().async_client()),
}


def comparable(call: Call, answer: Any) -> Any:
    """Any of the copies may be the one that takes effect."""
    is_unordered = call["kind"] == "copies"
    return sorted(answer, key=lambda one: one.get("replayed", False)) if is_unordered else answer


@pytest.mark.parametrize("client", DRIVERS)
def test_a_client_answers_a_random_program_as_the_model_does(start, client):
    limit = FAKE_VALUE_BYTES_MAX if client.startswith("fake") else VALUE_BYTES_MAX
    options = ("--storage=memory", f"--value-bytes-max={limit}")
    model = Model(limit)
    short = reprlib.Repr()
    short.maxlevel = short.maxlist = short.maxdict = 12
    with DRIVERS[client](lambda: str(start(*options).ipc)) as answer:
        for number, call in enumerate(Author(SEED).program(CALLS, limit)):
            expected, found = model.answer(call), comparable(call, answer(call))
            if found != expected:
                shown = "\n".join(short.repr(one) for one in (call, expected, found))
                pytest.fail(f"seed {SEED}, call {number}. The call, the model, and the client:\n{shown}")
