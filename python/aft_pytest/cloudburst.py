"""The fixtures ``cloudburst_client`` and ``cloudburst_cluster``, which run DAGs on real processes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from aft_cloudburst import Client
    from aft_cloudburst.testing import Cluster


@pytest.fixture
def cloudburst_cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """Give a new cluster of one node, with an empty store in memory."""
    from aft_cloudburst.testing import CannotStart, Cluster

    try:
        cluster = Cluster()
    except CannotStart as error:
        # A traceback would only show our code, and bury the cause.
        raise pytest.fail.Exception(str(error), pytrace=False) from None
    with cluster:
        _export(cluster, monkeypatch)
        yield cluster


@pytest.fixture
def cloudburst_client(cloudburst_cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """Give an aft_cloudburst.Client that is connected to cloudburst_cluster."""
    # A project may have replaced the other fixture with its own.
    _export(cloudburst_cluster, monkeypatch)
    with cloudburst_cluster.client() as client:
        yield client


def _export(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the application from the cluster that the user's shell names."""
    monkeypatch.setenv("CLOUDBURST_SCHEDULER", cluster.scheduler)
    monkeypatch.setenv("CLOUDBURST_HTTP", cluster.http)
    monkeypatch.delenv("CLOUDBURST_ANNA", raising=False)
