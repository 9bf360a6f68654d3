"""Clients of the nodes that `aft cluster up` has started, for examples with several nodes."""

import os
from pathlib import Path

import aft

DEFAULT_DIR = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state") / "aft/cluster"


def client_of(node: int) -> aft.Client:
    """Makes a client of a node; nodes count from 1. On the node's own machine this is `aft.Client()`."""
    return aft.Client(Path(os.environ.get("AFT_CLUSTER_DIR", DEFAULT_DIR)) / str(node) / "ipc")
