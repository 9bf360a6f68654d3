"""Waits until sidecars have noticed that the server of their store was restarted or replaced."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from daemon import Daemon, until
from wire import Raw


@contextlib.contextmanager
def new_server_noticed_by(*daemons: Daemon) -> Iterator[None]:
    """The block replaces the server. Its end waits until each sidecar has begun the new history.

    Requests can succeed before that, and the sidecar then aborts all that is under way. So a transaction
    that has begun before the block tells the moment. Its puts do not reach the store.
    """
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(Raw(daemon.ipc)) for daemon in daemons]
        running = [(raw, raw.start().id) for raw in clients]
        yield
        for raw, tid in running:
            until(lambda raw=raw, tid=tid: raw.put_response({"probe": b""}, tid).tuples[0].error, 60)
