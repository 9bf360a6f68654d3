"""Sends the requests that are meant for the environment's sidecar to the sidecar of a test.

A module can make its client at import, before any fixture runs. So the fixture replaces methods of the
drivers, which all clients share.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

import pytest

from aft._effects import Ask, Effect
from aft._ipc import DEFAULT_DIR, IpcDir
from aft._network.target import Remote, target_of
from aft.errors import InvalidRequest


def default_places() -> set[str]:
    """Name the sidecars that ``aft.Client()`` can mean now: directories, or a URL."""
    places = {IpcDir(DEFAULT_DIR).path}
    try:
        target = target_of(None, None)
    except InvalidRequest:
        # No client can be made with this environment.
        return places
    return places | {str(target) if isinstance(target, Remote) else target.path}


def redirect(
    patch: pytest.MonkeyPatch, places: Collection[str], stand_in: Any, elsewhere: Callable[[], object]
) -> None:
    """Let the driver ``stand_in`` serve all drivers of its class whose sidecar is one of ``places``.

    A pickled copy of a redirected driver gets the exchange that ``elsewhere`` makes.
    """
    kind = type(stand_in)
    perform, address = kind._perform, kind.address.fget

    def is_redirected(driver: Any) -> bool:
        # The address of a URL can end with a mark of the credentials.
        own = str(address(driver))
        return own in places or own.rpartition(" as ")[0] in places

    def perform_redirected(driver: Any, effect: Effect) -> Any:
        # Pauses stay with the client, whose deadlines follow the real clock.
        return perform(stand_in if isinstance(effect, Ask) and is_redirected(driver) else driver, effect)

    def redirected_address(driver: Any) -> Any:
        return address(stand_in if is_redirected(driver) else driver)

    def state(driver: Any) -> dict[str, Any]:
        return {**vars(driver), "exchange": elsewhere()} if is_redirected(driver) else vars(driver)

    patch.setattr(kind, "_perform", perform_redirected)
    patch.setattr(kind, "address", property(redirected_address))
    patch.setattr(kind, "__getstate__", state, raising=False)
