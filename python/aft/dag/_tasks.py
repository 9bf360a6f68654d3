"""One call of a function: what a platform carries to a worker, and what comes back."""

from __future__ import annotations

import contextlib
import contextvars
import importlib
import pickle
import threading
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from types import FunctionType, ModuleType
from typing import Any, Literal, NoReturn, TypeAlias, TypeVar

from aft import _telemetry
from aft._flows.attempts import nested
from aft._flows.attempts.key_uses import KeyUses
from aft._flows.base.session import Session, telling
from aft._flows.base.settings import Settings
from aft._flows.base.steps import Step, label_of
from aft._flows.running import client_override
from aft._functions import calls, defaults
from aft.client import Client
from aft.dag._autonomous_commits import AutonomousCommits
from aft.decorator import default_client
from aft.errors import AftError, InvalidRequest, TransactionAborted, WrongType
from aft.ids import id_of_attempt
from aft.policy import Level, strongest_named
from aft.tokens import Token
from aft.transaction import Transaction


class UnjoinedBranch(InvalidRequest):
    """The plan has called a function and has not used its branch. Nothing took effect."""

    hint = "return the branch from the plan, or give it to gather or to another call"


class FunctionLost(TransactionAborted):
    """A function gave no reply: its worker died, could not be reached, or took too long."""

    hint = "nothing took effect: run the DAG again, as aft.dag.run does"


class FunctionFailed(AftError):
    """A function has raised an exception that cannot travel to the plan as an object."""

    code = "FUNCTION_FAILED"
    hint = "nothing took effect"

    def __init__(self, message: str, id: str | None = None, kind: str = "") -> None:  # noqa: A002
        super().__init__(message, id)
        self.args = (message, id, kind)
        #: The name of the class of the function's exception, such as ``"KeyError"``.
        self.kind = kind


class RemoteTraceback(Exception):
    """The cause of an exception from another process. Its text is the traceback in that process."""


F = TypeVar("F", bound=Callable[..., Any])

AnyFunction: TypeAlias = Callable[..., Any]

Source: TypeAlias = ModuleType | str | AnyFunction
"""Functions to serve: one function, a module, or the name of a module."""

Reads: TypeAlias = Literal["moment", "newest", "alone", "row"]
"""The versions that a call prefers: those on which its siblings agree, or the newest ones.

``"alone"`` takes the newest ones, too, and says that no call runs in parallel. So does ``"row"``, in a
serial run.
"""

_CLIENT = "_aft_dag_client"
"""The attribute that marks a function. Its value is the function's client, or ``None``."""


def function(body: F, /, *, client: Client[Any] | None = None) -> F:
    """Let DAGs call a function. The function takes the transaction as its first argument.

    The function uses ``client``, or else the default client of the process in which it runs. It stays a
    plain function: it is pickled as one, and other code can call it with a transaction.
    """
    if not isinstance(body, FunctionType):
        raise WrongType(f"a DAG calls plain functions, not {type(body).__name__!r}")
    calls.check_function(body)
    setattr(body, _CLIENT, client)
    return body


def is_function(given: object) -> bool:
    """Whether an object is marked as a function of DAGs."""
    return isinstance(given, FunctionType) and _CLIENT in vars(given)


def check_is_function(given: object) -> None:
    """Refuse an object that is not marked as a function of DAGs."""
    if not is_function(given):
        name = getattr(given, "__qualname__", type(given).__name__)
        raise WrongType(f"{name} is no function of DAGs: add @client.function or @aft.dag.function")


@contextlib.contextmanager
def _client_for(marked: AnyFunction, chosen: Client[Any] | None) -> Iterator[Client[Any]]:
    """Give the client of a function. A platform can choose another sidecar, but no weaker options."""
    named: Client[Any] | None = getattr(marked, _CLIENT)
    if chosen is None:
        yield named or default_client()
        return
    own = named or defaults.opened_client(Client)
    if own is None or own._settings is chosen._settings:
        yield chosen
        return
    own_sidecar, chosen_sidecar = own._driver.transport, chosen._driver.transport
    client = chosen
    # On another kind of store, a default client gives only its level: a function may rely on that.
    if named is not None or client_override.may_have_one_store(own_sidecar, chosen_sidecar):
        client = chosen._with_driver(chosen._driver, _joint_settings(own, chosen, named is not None))
    elif _names_stronger_level(own._settings, chosen._settings) and not chosen_sidecar.is_in_memory:
        settings = replace(chosen._settings, isolation=own._settings.isolation)
        client = chosen._with_driver(chosen._driver, settings)
    # The fake of a test replaces a store on purpose.
    is_safe = chosen_sidecar.is_in_memory or client_override.have_one_store(own_sidecar, chosen_sidecar)
    if named is not None and not is_safe:
        client_override.warn_once(
            "%s runs on the sidecar of its plan or platform, which is not known to have the store and "
            "the commits of the function's own client: give both one client",
            name_of(marked),
        )
    override = client_override.overriding(name_of(marked), own._driver, chosen._driver)
    with override if own_sidecar.address != chosen_sidecar.address else contextlib.nullcontext():
        yield client


def _names_stronger_level(own: Settings, chosen: Settings) -> bool:
    # The default level includes update-atomic.
    of_chosen = Level.UPDATE_ATOMIC if chosen.isolation is None else chosen.isolation
    return own.isolation is not None and own.isolation > of_chosen


def _joint_settings(own: Client[Any], chosen: Client[Any], keeps_codec: bool) -> Settings:
    of_own, of_chosen = own._settings, chosen._settings
    session = of_chosen.session
    # Another store would never get the commits of the own session.
    is_one_store = client_override.have_one_store(own._driver.transport, chosen._driver.transport)
    if is_one_store and of_own.session is not session and (commits := of_own.session.commits()):
        session = Session((*session.commits(), *commits))
    return replace(
        of_chosen,
        codec=of_own.codec if keeps_codec else of_chosen.codec,
        isolation=strongest_named(of_own.isolation, of_chosen.isolation),
        fresh=of_own.fresh or of_chosen.fresh,
        session=session,
    )


def _seeing(after: Token | None, client: Client[Any]) -> Client[Any]:
    """Give a client whose session has these commits, too. The worker's later tasks do not need them."""
    if after is None:
        return client
    known = client._settings.session.commits()
    if set(after.commits) <= set(known):
        return client
    session = Session((*known, *after.commits))
    return client._with_driver(client._driver, replace(client._settings, session=session))


def name_of(marked: AnyFunction) -> str:
    """Give the name of a function in events and errors."""
    return f"{marked.__module__}.{marked.__qualname__}"


def by_name(sources: Iterable[Source]) -> dict[str, AnyFunction]:
    """List the marked functions of the sources."""
    found: dict[str, AnyFunction] = {}
    for one in (one for source in sources for one in _functions_in(source)):
        if found.setdefault(name_of(one), one) is not one:
            raise InvalidRequest(f"two functions have the name {name_of(one)}")
    if not found:
        raise InvalidRequest("there is no function to serve: name functions or their modules")
    return found


def _functions_in(source: Source) -> list[AnyFunction]:
    if isinstance(source, str):
        source = importlib.import_module(source)
    if not isinstance(source, ModuleType):
        check_is_function(source)
        return [source]
    functions = [one for one in vars(source).values() if is_function(one)]
    if not functions:
        raise InvalidRequest(
            f"the module {source.__name__} has no function with @client.function or @aft.dag.function"
        )
    return functions


TRACEBACK_LENGTH_MAX = 20_000
"""How many characters of a traceback travel to the plan. The end is kept."""

is_in_function = contextvars.ContextVar("aft.dag.is_in_function", default=False)
"""Whether a function of a DAG runs. It can run in the thread of its plan."""


class _RunsInThread(threading.local):
    count = 0


runs_in_thread = _RunsInThread()
"""How many tasks this thread has run. It tells a plan whether its platform has used another thread."""


@dataclass(frozen=True)
class Reply:
    """What came of a task: a value and the token of its branch, or an error."""

    value: Any = None
    token: Token | None = None
    error: Exception | None = None

    traceback: str = ""
    """The traceback of ``error`` as text, since pickle and JSON lose the frames."""

    _uses: KeyUses | None = None

    _after: Token | None = None
    """What the function has committed beside its transaction."""

    _fresh: bool = False
    """Whether the function has relied on commits that no token names."""

    @classmethod
    def failed(cls, error: Exception) -> Reply:
        """Make the reply for an error."""
        text = "".join(traceback.format_exception(error))
        return cls(error=error, traceback=text[-TRACEBACK_LENGTH_MAX:])

    def __reduce__(self) -> tuple[Any, ...]:
        error = None if self.error is None else _picklable(self.error)
        return Reply, (
            self.value,
            self.token,
            error,
            self.traceback,
            self._uses,
            self._after,
            self._fresh,
        )


@dataclass(frozen=True)
class Task:
    """A function with its arguments, and the tokens of the branches that the function continues."""

    function: AnyFunction
    args: tuple[Any, ...]
    kwargs: Mapping[str, Any]
    tokens: tuple[Token, ...]

    number: int
    """The number of the call in its attempt, from 1 on."""

    timeout_s: float = 0.0
    """How long the plan waits for the reply, in seconds. Valid in the process of the plan."""

    reads: Reads = "moment"
    """The versions that the call prefers."""

    after: Token | None = None
    """What the plan and its ended calls have committed by themselves. The function sees that."""

    fresh: bool = False
    """Whether the function sees all earlier commits, since the plan has relied on some of them."""

    @property
    def name(self) -> str:
        """The name of the function, with its module."""
        return name_of(self.function)

    @property
    def id(self) -> str | None:
        """The transaction id."""
        return self.tokens[0].id or id_of_attempt(self.tokens[0].attempt)

    def run(self, client: Client[Any] | None = None, *, may_repeat: bool = True) -> Reply:
        """Run the function on this machine. The reply holds the function's exception, if there is one.

        ``client`` names another sidecar than the function's own client. A task may run several
        times, and only the run whose reply the plan takes has an effect.

        So ``may_repeat``, which says whether the platform can deliver a task twice, has no effect.
        """
        first, outer = self.tokens[0], is_in_function.set(True)
        runs_in_thread.count += 1
        commits = None
        try:
            span = _telemetry.dag_span(self.name, first.traceparent)
            with span, _client_for(self.function, client) as own:
                commits = AutonomousCommits(own)
                value, token, uses = self._step(_seeing(self.after, own), commits)
        except Exception as error:
            reply = Reply.failed(error)
        else:
            reply = Reply(value, in_trace(token, first.traceparent), _uses=uses)
        finally:
            is_in_function.reset(outer)
        if commits is None:
            return reply
        return replace(reply, _after=commits.token(), _fresh=commits.needs_fresh_reads)

    def _step(self, client: Client[Any], commits: AutonomousCommits) -> tuple[Any, Token, KeyUses]:
        step = Step(
            label_of(self.name), self.number, self.reads == "moment", self.reads in ("alone", "row")
        )
        with client._step(step, self.tokens) as txn:
            if self.fresh:
                txn._attempt.read_fresh_from_now()
            uses = nested.record_uses(txn._attempt)
            value = self._call(commits, txn)
        try:
            return value, txn.token, uses
        except InvalidRequest as error:
            why = f"{self.name} has returned, but {error.message}: raise an exception to end a plan"
            raise InvalidRequest(why, error.id) from None

    def _call(self, commits: AutonomousCommits, txn: Transaction[Any]) -> Any:
        def refuse(*_: object, **__: object) -> NoReturn:
            raise InvalidRequest(f"{self.name} may not commit a part of its DAG: run commits", txn.id)

        txn.commit = refuse  # type: ignore[method-assign]
        with telling(commits.note):
            return calls.call_function(lambda: self.function(txn, *self.args, **self.kwargs))


def in_trace(token: Token, traceparent: str) -> Token:
    """Give a token with this trace. A copy decodes the token, so one is made only if needed."""
    return token if token.traceparent == traceparent else replace(token, traceparent=traceparent)


def _picklable(error: Exception) -> Exception:
    """Replace an exception that pickle cannot restore. It would break a whole pool of processes."""
    try:
        pickle.loads(pickle.dumps(error))
    except Exception:
        return FunctionFailed(f"{type(error).__name__}: {error}", kind=type(error).__name__)
    return error
