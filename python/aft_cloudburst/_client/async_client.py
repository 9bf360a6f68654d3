"""The client for asyncio. ``client`` has the same methods, and ``operations`` what they do."""

from typing import (
    TYPE_CHECKING,
    Any,
    Dict,
    Iterable,
    List,
    Mapping,
    Optional,
    Sequence,
    Union,
    overload,
)

from . import requests
from .dags import Dag
from .handles import FutureBase
from .operations import DEFAULT_TIMEOUT_S, NO_DEFAULT, Operations, addresses_of
from .requests import Arguments, Continuation, DagMember

if TYPE_CHECKING:
    from typing_extensions import Literal


class AsyncClient:
    """Calls DAGs, reads and writes keys, and deploys code. Any number of tasks can share it.

    ``schedulers`` has one or more addresses, each as ``HOST`` or ``HOST:PORT``. The client connects when
    it is first used, and stays with a scheduler until that fails. ``timeout`` limits each method, in
    seconds, unless the method gets a ``timeout`` of its own.
    """

    def __init__(
        self, schedulers: Union[str, Iterable[str]] = "127.0.0.1", *, timeout: float = DEFAULT_TIMEOUT_S
    ) -> None:
        # Each executor imports this package, and most never need asyncio.
        from .multiplexed import MultiplexedTransport

        self._operations = Operations(addresses_of(schedulers), timeout)
        self._transport = MultiplexedTransport()

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections. Calls that have been accepted continue."""
        await self._transport.close()

    @overload
    async def call_dag(
        self,
        name: str,
        arguments: Optional[Arguments] = None,
        direct_response: "Literal[False]" = False,
        *,
        output_key: Optional[str] = None,
        client_id: Optional[str] = None,
        continuation: Optional[Continuation] = None,
        timeout: Optional[float] = None,
    ) -> "AsyncFuture": ...

    @overload
    async def call_dag(
        self,
        name: str,
        arguments: Optional[Arguments] = None,
        direct_response: bool = False,
        *,
        output_key: Optional[str] = None,
        client_id: Optional[str] = None,
        continuation: Optional[Continuation] = None,
        timeout: Optional[float] = None,
    ) -> Any: ...

    async def call_dag(
        self,
        name: str,
        arguments: Optional[Arguments] = None,
        direct_response: bool = False,
        *,
        output_key: Optional[str] = None,
        client_id: Optional[str] = None,
        continuation: Optional[Continuation] = None,
        timeout: Optional[float] = None,
    ) -> Any:
        """Call a DAG, and return its future, or with ``direct_response`` its result.

        ``arguments`` has a list for each function, under its name. Calls with the same ``client_id``
        take effect once, so the client repeats such a call if its scheduler dies.
        """
        first = Continuation(name, arguments, output_key, continuation)
        command = requests.call_dag(first, direct_response, client_id)
        if direct_response:
            return await self._transport.run(self._operations.invoke(command, timeout))
        return AsyncFuture(self, await self._transport.run(self._operations.submit(command, timeout)))

    def future(self, call_id: str) -> "AsyncFuture":
        """Give the future with this ``id``, which any client may have got."""
        return AsyncFuture(self, call_id)

    async def get_object(
        self, key: str, default: Any = NO_DEFAULT, *, timeout: Optional[float] = None
    ) -> Any:
        """Read a key. If it has no value, this returns ``default``, or else raises ``MissingKey``."""
        return await self._transport.run(self._operations.get_object(key, default, timeout))

    async def get_objects(
        self, keys: Iterable[str], *, timeout: Optional[float] = None
    ) -> Dict[str, Any]:
        """Read keys atomically. The result leaves out the keys that have no value."""
        return await self._transport.run(self._operations.get_objects(keys, timeout))

    async def put_object(self, key: str, value: Any, *, timeout: Optional[float] = None) -> None:
        """Write a key. The members of a ``set`` are added to the stored set."""
        await self.put_objects({key: value}, timeout=timeout)

    async def put_objects(self, objects: Mapping[str, Any], *, timeout: Optional[float] = None) -> None:
        """Write keys in one commit."""
        await self._transport.run(self._operations.write(requests.write(objects), timeout))

    async def delete_objects(self, keys: Iterable[str], *, timeout: Optional[float] = None) -> None:
        """Delete keys in one commit. A missing key is no error."""
        await self._transport.run(self._operations.write(requests.deletion(keys), timeout))

    async def deploy(
        self,
        name: str,
        functions: Mapping[str, Any],
        connections: Iterable[Sequence[str]] = (),
        *,
        gpu_functions: Iterable[str] = (),
        batching_functions: Iterable[str] = (),
        invalid_results: Optional[Mapping[str, Iterable[Any]]] = None,
        isolation: Optional[str] = None,
        include: Iterable[Any] = (),
        timeout: Optional[float] = None,
    ) -> int:
        """Deploy an application that has one DAG of the same name. See ``Dag`` for the arguments."""
        dag = Dag(
            functions,
            connections,
            gpu_functions=gpu_functions,
            batching_functions=batching_functions,
            invalid_results=invalid_results,
            isolation=isolation,
        )
        return await self.deploy_application(name, {name: dag}, include=include, timeout=timeout)

    async def deploy_application(
        self,
        name: str,
        dags: Mapping[str, Dag],
        *,
        include: Iterable[Any] = (),
        timeout: Optional[float] = None,
    ) -> int:
        """Make these DAGs and their source the current version of an application, and return its number.

        The DAGs switch together, and calls that have begun finish on their version. The same source
        keeps its number. ``include`` lists further modules, and paths of further files or directories.
        """
        return await self._transport.run(self._operations.deploy(name, dags, include, timeout))

    async def versions(self, name: str, *, timeout: Optional[float] = None) -> List[Dict[str, Any]]:
        """List the versions of an application, as the command ``versions --json`` does."""
        return await self._transport.run(self._operations.versions(name, timeout))

    async def rollback(
        self, name: str, version: Optional[int] = None, *, timeout: Optional[float] = None
    ) -> int:
        """Make a stored version current, by default the one before, and return its number."""
        return await self._transport.run(self._operations.rollback(name, version, timeout))

    async def register(
        self, function: Any, name: str, *, timeout: Optional[float] = None
    ) -> "AsyncFunction":
        """Store a function, or the pair of a class and its arguments, under a name."""
        await self._transport.run(self._operations.register(requests.register(function, name), timeout))
        return AsyncFunction(self, name)

    async def get_function(self, name: str, *, timeout: Optional[float] = None) -> "AsyncFunction":
        """Find a registered function. Raises ``NotFound``."""
        await self._transport.run(self._operations.find_function(name, timeout))
        return AsyncFunction(self, name)

    async def list_functions(self, prefix: str = "", *, timeout: Optional[float] = None) -> List[str]:
        """List the names of the registered functions that begin with a prefix."""
        return await self._transport.run(self._operations.list_functions(prefix, timeout))

    async def register_dag(
        self,
        name: str,
        functions: Iterable[DagMember],
        connections: Iterable[Sequence[str]] = (),
        gpu_functions: Iterable[str] = (),
        batching_functions: Iterable[str] = (),
        *,
        timeout: Optional[float] = None,
    ) -> None:
        """Make a DAG of registered functions. A conditional one is ``(name, invalid_results)``."""
        command = requests.register_dag(name, functions, connections, gpu_functions, batching_functions)
        await self._transport.run(self._operations.register(command, timeout))

    async def delete_dag(self, name: str, *, timeout: Optional[float] = None) -> None:
        """Remove a deployed or registered DAG. Raises ``NotFound``."""
        await self._transport.run(self._operations.delete_dag(name, timeout))

    async def calls(
        self, name: Optional[str] = None, *, timeout: Optional[float] = None
    ) -> Dict[str, Any]:
        """Give what the command ``calls --json`` prints.

        ``name`` is a call's id, ``client_id`` or ``output_key``. Without it, this gives the overview of
        the scheduler that the client is using.
        """
        return await self._transport.run(self._operations.calls(name, timeout))

    async def cancel(self, name: str, *, timeout: Optional[float] = None) -> bool:
        """Cancel the call with this id, ``client_id`` or ``output_key``. False if it is too late."""
        return await self._transport.run(self._operations.cancel(name, timeout))


class AsyncFuture(FutureBase):
    """The result of a stored call. As an argument of another call, it stands for that result."""

    def __init__(self, client: AsyncClient, call_id: str) -> None:
        super().__init__(call_id)
        self._client = client

    async def get(self, timeout: Optional[float] = None) -> Any:
        """Wait for the result, or raise the call's error. After a ``Timeout``, you can wait again."""
        return await self._client._transport.run(self._client._operations.result(self.id, timeout))

    async def cancel(self, timeout: Optional[float] = None) -> bool:
        """Cancel the call. False if it is too late."""
        steps = self._client._operations.cancel_future(self.id, timeout)
        return await self._client._transport.run(steps)


class AsyncFunction:
    """A registered function."""

    def __init__(self, client: AsyncClient, name: str) -> None:
        self._client = client
        self.name = name

    async def __call__(self, *arguments: Any, timeout: Optional[float] = None) -> AsyncFuture:
        """Call the function by itself. Returns its future once the call is stored."""
        client = self._client
        steps = client._operations.submit(requests.call_function(self.name, arguments), timeout)
        return AsyncFuture(client, await client._transport.run(steps))
