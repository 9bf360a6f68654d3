"""Decides whether a function that has failed runs again alone, with the same tokens."""

from __future__ import annotations

import dataclasses
from typing import Any

from aft._flows.base import retries
from aft._flows.base.options import Options
from aft._flows.base.settings import checked_deadline
from aft.client import Client
from aft.dag._tasks import FunctionLost
from aft.errors import SidecarUnavailable, StoreUnavailable, TransactionAborted
from aft.policy import Retry, RetryPolicy

RUNS_MAX = 5
"""After this many runs of one call, the whole plan runs again."""

_OF_ONE_RUN = ("unknown", "nothing_known", "idle", "restarted", "draining")
"""With these reasons, a sidecar has lost the attempt of one run. The run's tokens are still good."""


def _concerns_only_run(error: BaseException) -> bool:
    if isinstance(error, (FunctionLost, SidecarUnavailable, StoreUnavailable)):
        return True
    return isinstance(error, TransactionAborted) and error.reason in _OF_ONE_RUN


@dataclasses.dataclass(frozen=True)
class _Shared(RetryPolicy):
    """The policy for the tries at a plan. The reruns of single functions use its retries up, too."""

    reruns: Reruns | None = None

    def is_last(self, failures: int) -> bool:
        return super().is_last(failures + (self.reruns.count if self.reruns else 0))


class Reruns:
    """The reruns in all tries at one plan."""

    def __init__(self, client: Client[Any], policy: int | RetryPolicy | None, deadline: float) -> None:
        self._client = client
        self._policy = Options(retries=policy).policy(client._settings)
        self._until = client._settings.clock() + checked_deadline(deadline)
        #: The number of reruns so far.
        self.count = 0
        #: The number of tries at the plan that have begun.
        self.tries = 0
        #: The number of serial replays during which the plan has waited. `run_dag` sees none of them.
        self.replays = 0

    def policy_of_plan(self) -> RetryPolicy:
        """Give the policy for `run_dag`. A subclass of the user keeps its own rules."""
        if type(self._policy) is not RetryPolicy:
            return self._policy
        return _Shared(**dataclasses.asdict(self._policy), reruns=self)

    def wait_for_rerun(self, id: str, runs: int, error: BaseException) -> bool:  # noqa: A002
        """Pause if a function may run again after ``runs`` runs. Returns whether it may."""
        settings, failures = self._client._settings, self.tries + self.count
        if runs >= RUNS_MAX or not _concerns_only_run(error) or self._policy.is_last(failures):
            return False
        pause_s = retries.pause_s(settings, self._policy, runs, self._until, error=error)
        if pause_s is None:
            return False
        self.count += 1
        self._client._driver.drive(retries.retry_after(settings, Retry(id, failures, error, pause_s)))
        return True
