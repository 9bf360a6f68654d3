"""`aft.start`: a client with a sidecar of its own."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from aft import _started
from aft._child import Child
from aft._flows.base.settings import Settings, settings_for
from aft.codecs import Codec, V
from aft.policy import DEADLINE_S, RESTART_DEADLINE_S, Isolation, Nested, Retry

if TYPE_CHECKING:
    from aft._transport.child import ChildTransport
    from aft.client import Client


def start(
    url: str | os.PathLike[str] | Callable[[], str],
    *,
    program: str | os.PathLike[str] | None = None,
    flags: Iterable[str] = (),
    deadline: float = DEADLINE_S,
    commit_deadline: float | None = None,
    restart_deadline: float = RESTART_DEADLINE_S,
    isolation: Isolation | None = None,
    codec: Codec[V] | None = None,
    nested: Nested = "join",
    on_retry: Callable[[Retry], object] | None = None,
    fresh: bool = False,
) -> Client[V]:
    """Run a sidecar as a child of this process, wait until it is ready, and give its client.

    ``url`` is ``postgres://…``, ``redis://…``, or a directory for the embedded store. The sidecar
    creates its tables if it may. It ends with this process or with the client, and is started again if
    it dies. All processes that name one embedded store share its sidecar.

    For a password that changes, ``url`` is a plain function that gives the address. It is called for
    each start of the sidecar, and the sidecar starts again when the store refuses its login.

    Decorated functions use this store, unless they have a client, or `aft.use` has chosen one.

    ``program`` is the program ``aft``. The default is the environment variable ``AFT_BIN``, or else the
    installed program. ``flags`` are further flags of ``aft sidecar``; a process list shows them. The
    other options are those of `Client`. A pickle of the client holds the URL with its password.

    Raises ``StoreUnavailable`` if the store refuses the sidecar or does not answer, ``InvalidRequest``
    for a wrong URL or flag, and ``SidecarUnavailable`` without the program. `aft.aio.start` is the same
    as a coroutine, and gives an ``AsyncClient``.
    """
    settings = settings_for(
        deadline, commit_deadline, isolation, codec, nested, on_retry, restart_deadline, fresh
    )
    child = Child(url, program, flags)
    child.launch()
    # These imports take about as long as the start of the child.
    from aft._transport.driver import Driver
    from aft.client import Client

    return Client._with_driver(Driver(transport_to(child, settings)), settings)


def transport_to(child: Child, settings: Settings) -> ChildTransport:
    """Wait for a child that was launched."""
    from aft._transport.child import ChildTransport
    from aft._transport.directory import IpcDir

    transport = ChildTransport(IpcDir(child.wait_until_ready()), child)
    settings.renews_address = callable(child.store)
    _started.note_start(transport, settings)
    return transport
