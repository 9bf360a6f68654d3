"""The interface of platforms, those of Python's own library, and those that carry events as JSON.

An event only names a function. The handler looks the name up among the functions that it serves, so an
event can neither import a module nor carry code.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import itertools
import json
import multiprocessing
import os
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import (
    BrokenExecutor,
    Executor,
    Future,
    InvalidStateError,
    ProcessPoolExecutor,
    ThreadPoolExecutor,
)
from typing import Any, Protocol, TypeAlias, TypeVar, get_args

from aft import errors
from aft._flows.attempts.key_uses import KeyUses
from aft._flows.base.settings import checked_fresh
from aft._process import PerProcess
from aft.client import Client
from aft.dag._tasks import FunctionFailed, FunctionLost, Reads, Reply, Source, Task, by_name
from aft.errors import AftError, AlreadyCommitted, InvalidRequest, quoted
from aft.tokens import Token, tokens_of_one_transaction


class Platform(Protocol):
    """Runs the functions of DAGs."""

    def start(self, task: Task) -> Future[Reply]:
        """Let a worker call ``task.run()``.

        If the worker is lost, the future raises `FunctionLost`, and the task is started again. Any other
        exception ends the DAG.
        """


class Local:
    """Runs each function at once, in the thread of the plan.

    The functions use the given clients in turn, so a test can spread a DAG over several nodes.
    """

    def __init__(self, client: Client[Any], *more: Client[Any]) -> None:
        self._clients = itertools.cycle((client, *more))

    def start(self, task: Task) -> Future[Reply]:
        future: Future[Reply] = Future()
        future.set_result(task.run(next(self._clients)))
        return future


class OnExecutor:
    """Runs functions on an executor of `concurrent.futures`. Threads use the client of the plan."""

    def __init__(self, executor: Executor, client: Client[Any]) -> None:
        self._executor = executor
        self._client = client if isinstance(executor, ThreadPoolExecutor) else None

    def start(self, task: Task) -> Future[Reply]:
        return self._executor.submit(task.run, self._client)


class _RenewedPool:
    """A pool of processes that is replaced when it breaks."""

    def __init__(self, new_pool: Callable[[], ProcessPoolExecutor]) -> None:
        self._new_pool = new_pool
        self._pool = new_pool()
        self._lock = threading.Lock()

    def submit(self, task: Task) -> Future[Reply]:
        with self._lock:
            try:
                return self._pool.submit(task.run)
            except BrokenExecutor:
                self._pool.shutdown(wait=False)
                self._pool = self._new_pool()
                return self._pool.submit(task.run)

    def close(self) -> None:
        self._pool.shutdown(cancel_futures=True)


class Processes:
    """A pool of processes that survives the death of a process, unlike a ``ProcessPoolExecutor``.

    The arguments are those of ``ProcessPoolExecutor``. By default, processes are spawned and not forked.
    """

    def __init__(self, max_workers: int | None = None, **options: Any) -> None:
        options.setdefault("mp_context", multiprocessing.get_context("spawn"))
        new_pool = functools.partial(ProcessPoolExecutor, max_workers, **options)
        self._pool = PerProcess(lambda: _RenewedPool(new_pool))
        # Refuses wrong options now.
        self._pool.get()

    def start(self, task: Task) -> Future[Reply]:
        return watched(self._pool.get().submit(task), task, (BrokenExecutor,))

    def close(self) -> None:
        """Wait for the running functions, and end the processes."""
        if (pool := self._pool.existing()) is not None:
            pool.close()

    def __enter__(self) -> Processes:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def watched(
    future: Future[Reply],
    task: Task,
    lost: tuple[type[BaseException], ...],
    cancel: Callable[[], object] | None = None,
) -> Future[Reply]:
    """Wrap the future of a platform, so that it raises `FunctionLost` for the exceptions ``lost``.

    If the plan cancels the new future, ``cancel`` is called. The default cancels the platform's future.
    """
    outer: Future[Reply] = Future()

    def settle(_: object) -> None:
        # The plan may have cancelled the outer future.
        with contextlib.suppress(InvalidStateError):
            try:
                reply = future.result()
            except lost as error:
                outer.set_exception(lost_because(task, error))
            except BaseException as error:
                outer.set_exception(error)
            else:
                outer.set_result(reply)

    outer.add_done_callback(lambda _: outer.cancelled() and (cancel or future.cancel)())
    future.add_done_callback(settle)
    return outer


def lost_because(task: Task, cause: BaseException) -> FunctionLost:
    """Make the error for a task whose worker is lost."""
    lost = FunctionLost(f"{task.name} gave no reply: {type(cause).__name__}: {cause}", task.id)
    lost.__cause__ = cause
    return lost


Json: TypeAlias = dict[str, Any]
"""An event or a response."""

PlatformT = TypeVar("PlatformT", bound="ThreadedPlatform")

FORMAT = 1
"""The version of events and responses."""

VALUE_BYTES_MAX = 4 << 20
"""The largest JSON of the arguments of a call, and of its value."""

USES_BYTES_MAX = 64 << 10
"""The largest JSON of the keys that a call has used, outside of a serial run."""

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
        errors.IdReused,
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
                more = _listed(reply._uses, task) | _side_commits(reply._after, reply._fresh)
                return {"aft": FORMAT, "value": value, "token": str(reply.token), **more}
        except InvalidRequest as error:
            return failed_with(error)
        return {"aft": FORMAT, "error": _described(reply), **_side_commits(reply._after, reply._fresh)}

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
                reads: Any = more.get("reads")
            case _:
                raise InvalidRequest(f"this is no event of aft.dag in format {FORMAT}")
        if not (reads in get_args(Reads) and 0 < number < 1 << 32):
            raise InvalidRequest("the reads or the number of the event are not those of a call")
        after, fresh = _side_commits_in(more)
        if name not in self._functions:
            raise InvalidRequest(
                f"this worker does not serve the function {quoted(name)}: give the worker its module, "
                "and import the module under the same name in the plan"
            )
        tokens = tokens_of_one_transaction(map(Token.parse, texts))
        match _unpacked(arguments):
            case [list(args), dict(kwargs)]:
                return Task(
                    self._functions[name],
                    tuple(args),
                    kwargs,
                    tokens,
                    number,
                    reads=reads,
                    after=after,
                    fresh=fresh,
                )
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
            "reads": task.reads,
            **_side_commits(task.after, task.fresh),
            # Tells a rerun from a recorded request.
            "run": os.urandom(8).hex(),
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
    it raises `FunctionLost` or one of the exceptions ``lost``, the function is invoked again.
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
        case {"aft": 1, "value": str(value), "token": str(text), **rest}:
            token = Token.parse(text)
            tokens_of_one_transaction((task.tokens[0], token))
            after, fresh = _side_commits_in(rest)
            uses = _uses_in(rest.get("uses"))
            return Reply(_unpacked(value), token, _uses=uses, _after=after, _fresh=fresh)
        case {"aft": 1, "error": {"kind": str(kind), "message": str(message), **rest}, **beside}:
            error: AftError = FunctionFailed(f"{task.name} raised {kind}: {message}", task.id, kind)
            if restored := _RESTORED.get(str(rest.get("aft_kind"))):
                of = rest.get("id")
                error = restored(message, of if isinstance(of, str) else None)
                error.reason = str(rest.get("reason", ""))
                error.key = key if isinstance(key := rest.get("key"), str) else None
                error.step = step if isinstance(step := rest.get("step"), str) else None
            if isinstance(error, AlreadyCommitted) and isinstance(session := rest.get("token"), str):
                # Without the token, the plan's node may not see the value that the commit has stored.
                error = AlreadyCommitted(message, error.id, Token.parse(session))
            after, fresh = _side_commits_in(beside)
            return Reply(
                error=error, traceback=str(rest.get("traceback", "")), _after=after, _fresh=fresh
            )
    raise InvalidRequest(f"{task.name} got no response of aft.dag, but {quoted(str(response))}", task.id)


def _side_commits(after: Token | None, fresh: bool) -> Json:
    return ({} if after is None else {"after": str(after)}) | ({"fresh": True} if fresh else {})


def _side_commits_in(fields: Mapping[Any, Any]) -> tuple[Token | None, bool]:
    after = fields.get("after")
    if not isinstance(after, str | None):
        raise InvalidRequest("the field after is not the text of a token")
    return None if after is None else Token.parse(after), checked_fresh(fields.get("fresh", False))


def _listed(uses: KeyUses | None, task: Task) -> Json:
    if uses is None:
        return {}
    listed = [[*uses.read], [*uses.put], [*uses.added], [list(scan) for scan in uses.scanned]]
    # Platforms limit the size of a response, and only a serial run cannot do without the keys.
    if task.reads != "row" and len(json.dumps(listed)) > USES_BYTES_MAX:
        return {}
    return {"uses": listed}


def _uses_in(listed: Any) -> KeyUses | None:
    if listed is None:
        return None
    try:
        read, put, added, scans = listed
        scanned = {(prefix, after, before) for prefix, after, before in scans}
        return KeyUses(set(read), set(put), set(added), scanned)
    except (TypeError, ValueError):
        raise InvalidRequest(f"a response has no lists of keys, but {quoted(listed)}") from None


def failed_with(error: Exception) -> Json:
    """Make the response for an event whose function has not run."""
    return {"aft": FORMAT, "error": _described(Reply(error=error))}


def _described(reply: Reply) -> Json:
    error = reply.error
    message = error.message if isinstance(error, AftError) else str(error)
    return {
        "kind": type(error).__name__,
        "aft_kind": next((name for name, kind in _RESTORED.items() if isinstance(error, kind)), None),
        "message": message[:MESSAGE_LENGTH_MAX],
        "reason": error.reason if isinstance(error, AftError) else "",
        "key": error.key if isinstance(error, AftError) else None,
        "step": error.step if isinstance(error, AftError) else None,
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
