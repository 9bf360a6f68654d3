"""Tasks and replies as JSON, for platforms that call a handler with an event.

An event only names a function. The handler looks the name up among the functions that it serves, so an
event can neither import a module nor carry code.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeAlias, TypeVar

from aft import errors
from aft._per_process import PerProcess
from aft.client import Client
from aft.dag._errors import FunctionFailed
from aft.dag._functions import Source, by_name
from aft.dag._platforms import lost_because
from aft.dag._tasks import Reply, Task
from aft.errors import AftError, AlreadyCommitted, InvalidRequest, quoted
from aft.tokens import Token, tokens_of_one_transaction

Json: TypeAlias = dict[str, Any]
"""An event or a response."""

PlatformT = TypeVar("PlatformT", bound="ThreadedPlatform")

FORMAT = 1
"""The version of events and responses."""

VALUE_BYTES_MAX = 4 << 20
"""The largest JSON of the arguments of a call, and of its value."""

MESSAGE_LENGTH_MAX = 2_000
"""How many characters of an exception's text travel to the plan."""

CONCURRENCY = 32
"""How many calls a platform makes at once by default."""

_BYTES = "$bytes"

_RESTORED: dict[str, type[AftError]] = {
    kind.__name__: kind
    for kind in (
        errors.SidecarAway,
        errors.Conflict,
        errors.TransactionAborted,
        errors.StoreUnavailable,
        errors.RetryableError,
        errors.SidecarUnavailable,
        errors.AlreadyCommitted,
        errors.OutcomeUnknown,
        errors.UnexpectedValue,
        errors.Unsupported,
        errors.InvalidRequest,
    )
}
"""The errors that keep their class, because it decides about a retry. Subclasses come first."""


class Handler:
    """Serves functions: takes an event and returns a response, as a handler of AWS Lambda does.

    The handler does not check who sends an event. The platform must, or `aft.dag.http.application`.
    """

    def __init__(self, *functions: Source, client: Client[Any] | None = None) -> None:
        """Serve functions, and those of modules. ``client`` replaces the functions' own clients."""
        self._functions = by_name(functions)
        self._client = client

    @property
    def names(self) -> list[str]:
        """The names of the functions."""
        return sorted(self._functions)

    def __call__(self, event: object, context: object = None) -> Json:
        """Run the function that an event names. An exception of the function is in the response."""
        try:
            task = self._task_in(event)
            reply = task.run(self._client)
            if reply.error is None:
                value = _packed(reply.value, f"the value of {task.name}")
                return {"aft": FORMAT, "value": value, "token": str(reply.token)}
        except InvalidRequest as error:
            reply = Reply(error=error)
        return {"aft": FORMAT, "error": _described(reply)}

    def _task_in(self, event: object) -> Task:
        match event:
            case {
                "aft": int(version),
                "function": str(name),
                "arguments": str(arguments),
                "tokens": list(texts),
                "number": int(number),
                **more,
            } if version == FORMAT and all(isinstance(text, str) for text in texts):
                branch = more.get("branch", 0)
            case _:
                raise InvalidRequest(f"this is no event of aft.dag in format {FORMAT}")
        if not isinstance(branch, int) or not 0 <= branch <= max(number, 0) < 1 << 63:
            raise InvalidRequest("the branch of the event is not the number of a call")
        if name not in self._functions:
            raise InvalidRequest(
                f"this worker does not serve the function {quoted(name)}: give the worker its module, "
                "and import the module under the same name in the plan"
            )
        tokens = tokens_of_one_transaction(map(Token.parse, texts))
        match _unpacked(arguments):
            case [list(args), dict(kwargs)]:
                return Task(self._functions[name], tuple(args), kwargs, tokens, number, branch=branch)
        raise InvalidRequest("the arguments of the event are not a list and an object")


class ThreadedPlatform:
    """A platform whose calls block. Each call in progress takes one thread."""

    def __init__(self, concurrency: int, lost: tuple[type[BaseException], ...]) -> None:
        self._threads = PerProcess(lambda: ThreadPoolExecutor(concurrency, "aft-dag"))
        # Refuses a wrong concurrency now.
        self._threads.get()
        self._lost = lost

    def start(self, task: Task) -> Future[Reply]:
        event = {
            "aft": FORMAT,
            "function": task.name,
            "arguments": _packed([list(task.args), task.kwargs], f"the arguments of {task.name}"),
            "tokens": [str(token) for token in task.tokens],
            "number": task.number,
            "branch": task.branch,
        }
        return self._threads.get().submit(self._reply_to, task, event)

    def _reply_to(self, task: Task, event: Json) -> Reply:
        try:
            return self._deliver(task, event)
        except self._lost as error:
            raise lost_because(task, error) from error

    def _deliver(self, task: Task, event: Json) -> Reply:
        """Bring an event to a handler, and wait for the response."""
        raise NotImplementedError

    def close(self) -> None:
        """End the threads when their calls have ended."""
        self._threads.get().shutdown(wait=False, cancel_futures=True)

    def __enter__(self: PlatformT) -> PlatformT:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Invoker(ThreadedPlatform):
    """Runs functions on any platform that can bring an event to a `Handler` and return the response.

    ``invoke(event)`` does that, in up to ``concurrency`` threads at once. It may repeat a delivery. If
    it raises `FunctionLost` or one of the exceptions ``lost``, the DAG is retried.
    """

    def __init__(
        self,
        invoke: Callable[[Json], object],
        *,
        lost: tuple[type[BaseException], ...] = (OSError,),
        concurrency: int = CONCURRENCY,
    ) -> None:
        super().__init__(concurrency, lost)
        self._invoke = invoke

    def _deliver(self, task: Task, event: Json) -> Reply:
        return reply_in(self._invoke(event), task)


def reply_in(response: object, task: Task) -> Reply:
    """Read the response of a handler."""
    match response:
        case {"aft": 1, "value": str(value), "token": str(text)}:
            token = Token.parse(text)
            tokens_of_one_transaction((task.tokens[0], token))
            return Reply(_unpacked(value), token)
        case {"aft": 1, "error": {"kind": str(kind), "message": str(message), **rest}}:
            error: AftError = FunctionFailed(f"{task.name} raised {kind}: {message}", task.id, kind)
            if restored := _RESTORED.get(str(rest.get("aft_kind"))):
                of = rest.get("id")
                error = restored(message, of if isinstance(of, str) else None)
            if isinstance(error, AlreadyCommitted) and isinstance(session := rest.get("token"), str):
                # Without the token, the plan's node may not see the value that the commit has stored.
                error = AlreadyCommitted(message, error.id, Token.parse(session))
            return Reply(error=error, traceback=str(rest.get("traceback", "")))
    raise InvalidRequest(f"{task.name} got no response of aft.dag, but {quoted(str(response))}", task.id)


def _described(reply: Reply) -> Json:
    error = reply.error
    message = error.message if isinstance(error, AftError) else str(error)
    return {
        "kind": type(error).__name__,
        "aft_kind": next((name for name, kind in _RESTORED.items() if isinstance(error, kind)), None),
        "message": message[:MESSAGE_LENGTH_MAX],
        "id": error.id if isinstance(error, AftError) else None,
        "token": str(error.token) if isinstance(error, AlreadyCommitted) and error.token else None,
        "traceback": reply.traceback,
    }


def _packed(value: Any, what: str) -> str:
    """Write a value as JSON text, which the codec of no platform changes."""
    try:
        text = json.dumps(value, default=_packed_bytes, allow_nan=False, separators=(",", ":"))
        if len(text) > VALUE_BYTES_MAX:
            raise ValueError(f"{len(text)} bytes are more than {VALUE_BYTES_MAX}; write it to a key")
        if _unpacked(text) != value:
            raise ValueError("JSON would change it: it has no tuples, and its keys are texts")
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidRequest(f"{what} cannot travel as JSON: {error}") from error
    return text


def _packed_bytes(value: object) -> Json:
    if not isinstance(value, bytes):
        raise TypeError(f"it holds {type(value).__name__!r}; only JSON's types and bytes are allowed")
    return {_BYTES: base64.b64encode(value).decode()}


def _unpacked(text: str) -> Any:
    def restored(found: Json) -> Any:
        return base64.b64decode(found[_BYTES], validate=True) if found.keys() == {_BYTES} else found

    try:
        return json.loads(text, object_hook=restored)
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidRequest(f"{quoted(text)} is not a value of aft.dag: {error}") from None
