"""Makes ``put_object`` of a client program a commit, and gives each call its own direct response.

Cloudburst's client writes to Anna itself, with timestamps that are far smaller than those of commits.
So its write would be lost after any function has written the key. A client has no sidecar, so the value
travels through its scheduler.
"""

import contextlib
import functools
import importlib.abc
import importlib.machinery
import sys
import warnings
from typing import Any, Callable

import zmq

from .._protocol import control
from .._protocol.backoff import poll
from .._protocol.control import PUT_DIRECTLY, PUT_OBJECT, PUT_SET, STORED_AT
from .._protocol.lattices import HIDDEN_SET, is_set
from .._upstream import patches
from .._upstream.anna_failover import ClientsReplicas, Unanswered, list_for_fill, with_failover
from .._upstream.compat import repair_serializer
from .futures import with_timeout
from .refusals import logging_refusals
from .responses import with_own_response

_MODULE = "cloudburst.client.client"
#: The sidecars may have the order not to publish the key.
_PUBLISHED_S = 5.0
_CONNECTED_MS = 2000
#: Anna's protocol has no field for the cause.
_REFUSED_BY_FRONT = (
    "the key is reserved or too long, the value is above the sidecar's --value-bytes-max, or a set "
    "would replace another kind of value; the scheduler's log has the cause"
)


def install() -> None:
    """Change Cloudburst's client now, or when the program imports it."""
    if _MODULE in sys.modules:
        _change(sys.modules[_MODULE])
    else:
        sys.meta_path.insert(0, _Finder())


class _Finder(importlib.abc.MetaPathFinder):
    def find_spec(self, name: str, path: Any, target: Any = None) -> Any:
        spec = importlib.machinery.PathFinder.find_spec(name, path, target) if name == _MODULE else None
        if spec is not None and spec.origin is not None:
            spec.loader = _Loader(name, spec.origin)
        return spec


class _Loader(importlib.machinery.SourceFileLoader):
    def exec_module(self, module: Any) -> None:
        repair_serializer()
        super().exec_module(module)
        _change(module)


def _change(module: Any) -> None:
    patches.check(patches.CLIENT)
    patches.apply(
        patches.CLIENT,
        {
            "AnnaTcpClient": with_failover,
            "CloudburstConnection.call_dag": functools.partial(with_own_response, module),
            "CloudburstConnection.put_object": functools.partial(_committing, module),
            "CloudburstConnection.register_dag": functools.partial(
                logging_refusals, module, "dag_create_sock"
            ),
            "CloudburstConnection.delete_dag": functools.partial(
                logging_refusals, module, "dag_delete_sock"
            ),
            "CloudburstFuture.get": with_timeout,
        },
    )


def _committing(module: Any, original: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(original)
    def put_object(connection: Any, key: str, value: Any) -> Any:
        if isinstance(value, set):
            _list_once(connection, key)
        if _needs_scheduler(connection, value) and _commit(module, connection, key, value):
            return {key: True}
        written = original(connection, key, value)
        if _has_front(connection) and not written[key]:
            raise RuntimeError(f"cannot write {key!r}: {_REFUSED_BY_FRONT}")
        return written

    return put_object


def _needs_scheduler(connection: Any, value: Any) -> bool:
    if _has_front(connection):
        return False
    # An empty set has nothing to commit. And Anna merges a set by itself, so it needs no scheduler
    # that is down: only after the deletion of its key would functions miss the members.
    return not isinstance(value, set) or (bool(value) and _is_scheduler_up(connection))


def _is_scheduler_up(connection: Any) -> bool:
    probe: Any = vars(connection).get("_aft_probe")
    if probe is None:
        probe = connection._aft_probe = control.shared_context().socket(zmq.REQ)
        probe.linger = 0
        # With this option, the socket is writable only while it has a connection.
        probe.immediate = 1
        probe.connect(connection.func_call_sock.getsockopt_string(zmq.LAST_ENDPOINT))
    return bool(probe.poll(_CONNECTED_MS, zmq.POLLOUT))


def _has_front(connection: Any) -> bool:
    return "_aft_has_front" in vars(connection)


def _list_once(connection: Any, key: str) -> None:
    listed = vars(connection).setdefault("_aft_listed_sets", set())
    if key not in listed:
        stored = connection.kvs_client.get(key)[key]
        # Anna would acknowledge the set, and drop it.
        if stored is not None and not is_set(stored):
            raise RuntimeError(f"cannot write a set to {key!r}, which has another kind of value")
        list_for_fill(connection.kvs_client.put, key)
        listed.add(key)


def _members(module: Any, value: Any) -> bytes:
    """Serialize a set for a sidecar, because functions ignore the set in Anna after its deletion."""
    message, _ = module.serializer.dump_lattice(value).serialize()
    members: bytes = message.SerializeToString()
    return members


def _commit(module: Any, connection: Any, key: str, value: Any) -> bool:
    """Return when ``get_object`` finds the value, or ``False`` if the client must write it."""
    is_merge = isinstance(value, set)
    call = module.FunctionCall(name=PUT_SET if is_merge else PUT_OBJECT)
    for body in (key.encode(), _members(module, value) if is_merge else module.serializer.dump(value)):
        call.arguments.values.add(body=body)
    connection.func_call_sock.send(call.SerializeToString())
    response = module.GenericResponse.FromString(connection.func_call_sock.recv())
    if response.response_id == PUT_DIRECTLY:
        connection._aft_has_front = True
    if not response.response_id.startswith(STORED_AT):
        return False
    answer = response.response_id[len(STORED_AT) :]
    if not response.success:
        raise RuntimeError(f"cannot write {key!r}: {answer}")
    if is_merge:
        return True
    # The value is committed, whether or not this client can read it now.
    with contextlib.suppress(Unanswered):
        poll(lambda: _is_published(connection.kvs_client, key, int(answer)), _PUBLISHED_S)
    return True


def _is_published(anna: Any, key: str, timestamp: int) -> bool:
    """Whether each later ``get_object`` finds a commit, whichever replica is silent then."""
    # A connection from before the import of this package has Anna's own client.
    read = anna.read(key) if isinstance(anna, ClientsReplicas) else None
    stored = read.value() if read else anna.get(key)[key]
    if is_set(stored):
        warnings.warn(HIDDEN_SET.format(key), RuntimeWarning, stacklevel=1)
        return True
    return read.spread(timestamp) if read else getattr(stored, "ts", 0) >= timestamp
