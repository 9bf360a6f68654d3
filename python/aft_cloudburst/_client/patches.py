"""Puts our client behind Cloudburst's connection. With Cloudburst's own scheduler, nothing changes."""

import functools
import time
from importlib import import_module
from typing import Any, Callable, Optional

from .._protocol.futures import is_future
from . import errors
from .bridge import Bridge, KvsClient, refusing_with
from .messages import Command
from .operations import NO_DEFAULT

Method = Callable[..., Any]

_TIMEOUT_MAX_S = 3600
#: Even a wait without any time gets this long, or it could never find a value.
_LOOK_S = 0.75
_POLL_PAUSE_S = 0.001
#: Cloudburst adds this to a ``tid``, and Anna's client adds the sum to its ports.
_ANNA_OFFSET = 10
#: Only marks a call as direct.
_RESPONSE_ADDRESS = "tcp://unused:9000"
#: How long ``call_dag`` waits for a direct response by default. ``None``: until the call has ended.
_default_timeout_s: Optional[float] = None


def set_default_timeout(timeout_s: float) -> None:
    """Let each direct call of this process wait this long, unless the call has a time of its own."""
    global _default_timeout_s
    _default_timeout_s = timeout_s


def apply(module: Any) -> None:
    """Change the module ``cloudburst.client.client``. Its classes may have been imported already."""
    connection = module.CloudburstConnection
    connection.__init__ = _init(connection.__init__, module)
    connection.call_dag = _call_dag(connection.call_dag)
    connection.get_object = _get_object(connection.get_object, module.serializer)
    connection.put_object = _put_object(connection.put_object, module.serializer)
    module.CloudburstFuture.get = _get(module.CloudburstFuture.get)


def bridge_of(connection: Any) -> Optional[Bridge]:
    """Give the client behind a connection. ``None`` if the scheduler is Cloudburst's own."""
    # The connection is older than the import of this package.
    if "_aft_bridge" not in vars(connection):
        host = connection.service_addr[len("tcp://") :].rpartition(":")[0]
        anna = connection.kvs_client
        _attach(connection, host, lambda _routing_address: anna)
    bridge: Optional[Bridge] = connection._aft_bridge
    return bridge


def _attach(connection: Any, host: str, make_anna: Callable[[str], Any]) -> bool:
    bridge = Bridge(host)
    is_served = bridge.is_served()
    if is_served:
        vars(connection).update(bridge.sockets(), kvs_client=KvsClient(bridge, make_anna))
    connection._aft_bridge = bridge if is_served else None
    return is_served


def _init(original: Method, module: Any) -> Method:
    @functools.wraps(original)
    def init(connection: Any, func_addr: str, ip: Any = None, tid: int = 0, local: bool = False) -> None:
        def make_anna(routing_address: str) -> Any:
            return module.AnnaTcpClient(routing_address, ip, local=local, offset=tid + _ANNA_OFFSET)

        if not _attach(connection, func_addr, make_anna):
            original(connection, func_addr, ip, tid, local)
            return
        connection.service_addr = f"tcp://{func_addr}:%d"
        connection.response_address = _RESPONSE_ADDRESS
        connection.context = import_module("zmq").Context.instance()
        connection.rid = 0

    return init


def _call_dag(original: Method) -> Method:
    @functools.wraps(original)
    def call_dag(
        connection: Any, *arguments: Any, response_timeout: Optional[float] = None, **named: Any
    ) -> Any:
        if response_timeout is not None and not 0 < response_timeout <= _TIMEOUT_MAX_S:
            raise ValueError(f"response_timeout must be above 0 s, and at most {_TIMEOUT_MAX_S} s")
        bridge = bridge_of(connection)
        if bridge is not None:
            bridge.direct_call.timeout_s = response_timeout or _default_timeout_s
        elif response_timeout is not None:
            raise ValueError("response_timeout needs `aft scheduler`, and this is Cloudburst's own")
        return original(connection, *arguments, **named)

    return call_dag


def _get_object(original: Method, serializer: Any) -> Method:
    @functools.wraps(original)
    def get_object(connection: Any, key: str) -> Any:
        bridge = bridge_of(connection)
        if bridge is None:
            return original(connection, key)
        with refusing_with(ValueError):
            value = bridge.run(bridge.operations.get_objects([key], None)).get(key, NO_DEFAULT)
        # This raises Cloudburst's own error for a missing key.
        return serializer.load_lattice(None) if value is NO_DEFAULT else value

    return get_object


def _put_object(original: Method, serializer: Any) -> Method:
    @functools.wraps(original)
    def put_object(connection: Any, key: str, value: Any) -> Any:
        bridge = bridge_of(connection)
        if bridge is None:
            return original(connection, key, value)
        # The store compares the members of a set by their bytes, so they stay those of this serializer.
        command = Command()
        if isinstance(value, set):
            command.write.merges.add(key=key, members=[serializer.dump(member) for member in value])
        else:
            command.write.changes.add(key=key, value=serializer.dump(value))
        with refusing_with(RuntimeError):
            bridge.run(bridge.operations.write(command, None))
        return {key: True}

    return put_object


def _get(original: Method) -> Method:
    @functools.wraps(original)
    def get(future: Any, timeout: Optional[float] = None) -> Any:
        if not (timeout is None or timeout >= 0):
            raise ValueError("the timeout must be a number of seconds, and not negative")
        # A program can also make a future of any other key, for which no call needs to exist.
        if not (isinstance(future.kvs_client, KvsClient) and is_future(future.obj_id)):
            return original(future) if timeout is None else _poll(future, timeout)
        bridge = future.kvs_client.bridge
        with refusing_with(ValueError):
            result = bridge.run(bridge.operations.wait(future.obj_id, _at_least_a_look(timeout)))
        return future.serializer.load(result.SerializeToString())

    return get


def _at_least_a_look(timeout: Optional[float]) -> Optional[float]:
    return None if timeout is None else max(timeout, _LOOK_S)


def _poll(future: Any, timeout: float) -> Any:
    until = time.monotonic() + timeout
    while True:
        found = future.kvs_client.get(future.obj_id)[future.obj_id]
        if found is not None:
            return future.serializer.load_lattice(found)
        if time.monotonic() >= until:
            raise errors.Timeout(f"the future {future.obj_id!r} has no value after {timeout:g} s")
        time.sleep(_POLL_PAUSE_S)
