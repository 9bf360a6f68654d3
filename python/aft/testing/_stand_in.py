"""Puts the sidecar of the fixture ``aft`` in the place of those that an application's clients name."""

from __future__ import annotations

import contextlib
import dataclasses
import os
from collections.abc import Callable, Collection, Iterator
from typing import Any

import pytest

from aft._child import TEST_VARIABLE
from aft._flows.base.settings import Settings
from aft._functions import defaults
from aft._transport.child import ChildTransport
from aft._transport.directory import DEFAULT_DIR, DIR_VARIABLE, IpcDir, development_dir
from aft._transport.driver import Driver, Transport
from aft._transport.local import LocalTransport
from aft._transport.targets import Remote, target_of
from aft.aio import AsyncClient
from aft.aio._transports import AsyncDriver
from aft.client import Client
from aft.errors import InvalidRequest
from aft.testing import FakeAft, MemorySidecar, _fixture_clock

_NO_SIDECAR = "/nonexistent/other-processes-need-pytest--aft=sidecar"
"""With the fake, ``AFT_IPC_DIR`` names a missing directory, whose name errors show."""


def _default_places() -> set[str]:
    """Name the sidecars that ``aft.Client()`` can mean now: directories, or a URL."""
    places = {os.path.realpath(DEFAULT_DIR), os.path.realpath(development_dir())}
    try:
        target = target_of(None, None)
    except InvalidRequest:
        # No client can be made with this environment.
        return places
    return places | {str(target) if isinstance(target, Remote) else target.path}


_places: set[str] = set()
"""What ``aft.Client()`` has meant while modules were imported, and during earlier tests."""


def note_places(variables: dict[str, str], directory: str) -> None:
    """Remember what ``aft.Client()`` has meant with these variables, in this working directory."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "environ", variables)
        with contextlib.suppress(FileNotFoundError):
            patch.chdir(directory)
        _places.update(_default_places())


@contextlib.contextmanager
def sidecar_of_test(
    kind: str, store: str | None, monkeypatch: pytest.MonkeyPatch
) -> Iterator[FakeAft | MemorySidecar]:
    """Give an empty sidecar, in the place of AFT_IPC_DIR and aft.start."""
    with contextlib.ExitStack() as stack:
        sidecar: FakeAft | MemorySidecar
        if kind == "fake" and store is None:
            sidecar = FakeAft()
            directory = _NO_SIDECAR
        else:
            sidecar = stack.enter_context(MemorySidecar(store=store))
            directory = str(sidecar.ipc_dir)
        places = _default_places()
        # For processes that the test starts.
        monkeypatch.setenv(DIR_VARIABLE, directory)
        _places.update(_default_places())
        # Not the test's own `monkeypatch`, whose `undo` would end the protection.
        patch = stack.enter_context(monkeypatch.context())
        patch.setenv(TEST_VARIABLE, directory)
        # A client of its own, since a test may close the default clients.
        stand_in = sidecar.client()._driver.transport
        _redirect(patch, places | _places, stand_in, directory)
        if isinstance(sidecar, FakeAft):
            _redirect_time(patch, sidecar, stand_in)
        clients = sidecar.client(), sidecar.async_client()
        patch.setattr(defaults, "_stand_ins", clients)
        with defaults.use(*clients):
            yield sidecar


def _redirect(
    patch: pytest.MonkeyPatch, places: Collection[str], stand_in: Transport, directory: str
) -> None:
    """Let ``stand_in`` carry the requests of all clients of `aft.start`, and of ``places``.

    A module can make its client at import, before any fixture runs. So this changes the classes of the
    drivers, which all clients share. A pickled copy of a redirected client uses ``directory``.
    """

    def transport(driver: Any) -> Any:
        own = vars(driver)["transport"]
        if isinstance(own, ChildTransport):
            return stand_in
        # The address of a URL can end with a mark of the credentials.
        return stand_in if own.address in places or own.address.rpartition(" as ")[0] in places else own

    def copy(driver: Any) -> tuple[Any, ...]:
        is_redirected = driver.transport is stand_in
        return type(driver), (LocalTransport(IpcDir(directory)) if is_redirected else driver.transport,)

    redirected = property(transport, lambda driver, own: vars(driver).update(transport=own))
    for kind in (Driver, AsyncDriver):
        patch.setattr(kind, "transport", redirected, raising=False)
        patch.setattr(kind, "__reduce__", copy)


def _redirect_time(patch: pytest.MonkeyPatch, fake: FakeAft, stand_in: Transport) -> None:
    """Give the redirected clients the fake's clock and pauses. The fake wakes no client that sleeps."""

    def override(kind: type, name: str, change: Callable[[Any], Any]) -> None:
        def get(holder: Any) -> Any:
            own, driver = vars(holder)[name], vars(holder).get("_driver", holder)
            return change(own) if driver.transport is stand_in else own

        redirected = property(get, lambda holder, own: vars(holder).update({name: own}))
        patch.setattr(kind, name, redirected, raising=False)

    def with_clocks(own: Settings) -> Settings:
        return dataclasses.replace(own, clock=_fixture_clock.clock, wall_clock=_fixture_clock.wall_clock)

    patch.setattr(_fixture_clock, "fake", fake)
    override(Driver, "_sleep", lambda _: fake._pass)
    override(AsyncDriver, "_sleep", lambda _: fake._pass_async)
    override(Client, "_settings", with_clocks)
    override(AsyncClient, "_settings", with_clocks)
