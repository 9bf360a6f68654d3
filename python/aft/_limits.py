"""The sidecars' limits, so that a client refuses a request above them instead of sending it."""

from __future__ import annotations

from typing import Any

from aft._ipc import CALL, Endpoint
from aft._requests import AskLimits, Limits, Request

WITHOUT_CALL = Limits(isolation_detail="the sidecar has no socket `call`")
"""The limits of the original AFT, which cannot be asked for them."""


class AskInfo(AskLimits):
    """Ask for the limits on behalf of a user. Raises ``Unsupported`` if the sidecar cannot be asked."""

    @property
    def needs_limits(self) -> bool:
        return True

    def check_limits(self, limits: Limits) -> None:
        if limits is WITHOUT_CALL:
            raise limits.unsupported(limits.isolation_detail, None)


class KnownLimits:
    """The limits that sidecars have answered, by endpoint."""

    def __init__(self) -> None:
        self._by_endpoint: dict[Endpoint, Limits] = {}

    def are_needed(self, endpoint: Endpoint, request: Request[Any]) -> bool:
        """Whether the client must ask for the limits before it sends this request."""
        return request.needs_limits and endpoint.name == CALL and endpoint not in self._by_endpoint

    def learn(self, endpoint: Endpoint, limits: Limits) -> None:
        """Store a sidecar's limits. Older entries belong to sidecars that have ended."""
        self._by_endpoint = {endpoint: limits}

    def check(self, endpoint: Endpoint, request: Request[Any]) -> None:
        """Raise ``InvalidRequest`` if the request exceeds the limits."""
        if request.needs_limits:
            request.check_limits(self._by_endpoint.get(endpoint, WITHOUT_CALL))
