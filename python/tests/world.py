"""A sidecar for tests that the in-memory one and the real one must both pass."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any, TypeVar

import pytest

import aft
import aft.aio
from aft.testing import FakeAft
from tests.responder import until

T = TypeVar("T")

ON_ONE_WAY = pytest.mark.parametrize("world", ["fake", "call"], indirect=True)
"""For a test whose subject does not depend on the way to the sidecar."""


class World(contextlib.ExitStack):
    """Clients of one sidecar."""

    def __init__(
        self,
        fake: FakeAft | None = None,
        ipc_dir: Path | str | None = None,
        credentials: aft.Credentials | None = None,
    ) -> None:
        super().__init__()
        self._fake = fake
        self._ipc_dir = ipc_dir
        self._credentials = credentials
        self.client: aft.Client = self.client_with()

    def client_with(self, **options: Any) -> aft.Client[Any]:
        """Make a client with options."""
        if self._fake is not None:
            return self._fake.client(**options)
        return self.enter_context(aft.Client(self._ipc_dir, credentials=self._credentials, **options))

    def awaited(self, use: Callable[[aft.aio.AsyncClient], Coroutine[Any, Any, T]]) -> T:
        """Use an asyncio client."""

        async def main() -> T:
            made = (
                self._fake.async_client()
                if self._fake
                else aft.aio.AsyncClient(self._ipc_dir, credentials=self._credentials)
            )
            async with made as client:
                return await use(client)

        return asyncio.run(main())

    def wait(self, seconds: float, condition: Callable[[], bool]) -> None:
        """Let time pass until the condition holds, which needs this number of seconds."""
        if self._fake is not None:
            assert not condition()
            self._fake.advance(seconds)
            assert condition()
        else:
            until(condition)
