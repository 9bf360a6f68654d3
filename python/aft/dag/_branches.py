"""The calls of a plan, and the branches that stand for their values."""

from __future__ import annotations

import functools
import operator
from collections.abc import Callable, Iterable, Mapping
from contextvars import Context
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Generic, NoReturn, TypeVar

from aft._flows.attempts.key_uses import KeyUses
from aft._functions.streams import Mark
from aft.dag._contents import Contents
from aft.dag._tasks import (
    AnyFunction,
    name_of,
)
from aft.errors import WrongType
from aft.tokens import Token

if TYPE_CHECKING:
    from aft.dag._schedule import Schedule

T = TypeVar("T")


@dataclass(eq=False)
class Call:
    """A call of a function. The call with the number 0 is the start of the transaction."""

    number: int
    function: AnyFunction
    arguments: tuple[tuple[Any, ...], Mapping[str, Any]] = field(default_factory=lambda: ((), {}))
    #: The calls whose branches this call continues. None of them is an ancestor of another one.
    parents: list[Call] = field(default_factory=list)
    #: The calls that wait for this call.
    children: list[Call] = field(default_factory=list)
    #: Bit n is set if the plan has put call n before this call. A serial run adds no bits.
    ancestors: int = 0
    #: How often the function was started.
    runs: int = 0
    #: The arguments before the first run, if this call may be the only last one.
    given: Contents | None = None
    #: The function, and the arguments that all its runs get by reference. Empty before the first run.
    shared: list[object] = field(default_factory=list)
    #: Where the streams of the call stood before its first run.
    marks: list[Mark] = field(default_factory=list)
    #: The context variables with which the first run was started. Later runs get them, too.
    context: Context | None = None
    #: Whether the platform has run the function in the plan's thread, as it does by default.
    is_inline: bool = False
    #: Whether the call runs behind all calls with lower numbers.
    is_serial: bool = False
    #: Whether a serial rerun has discarded the call's run, and the next run has not ended.
    is_replayed: bool = False
    #: The keys that the function has used. ``None`` if its reply had no room for them.
    uses: KeyUses | None = None
    #: The calls with which this one may overlap, as far as they had ended before it.
    rivals: list[Call] = field(default_factory=list)
    #: The value as the plan has got it, if it has. The plan may have acted on it.
    seen: Contents | None = None
    value: Any = None
    #: The token of the branch; ``None`` until the function has ended.
    token: Token | None = None


class Branch(Generic[T]):
    """The future value of a call, together with the reads and writes of its function."""

    def __init__(self, schedule: Schedule, called: Call) -> None:
        self._schedule = schedule
        self._call = called

    def result(self) -> T:
        """Wait for the value, and join the branch: later calls see its writes."""
        value: T = self._schedule.current().gather(self)
        return value

    def __bool__(self) -> NoReturn:
        raise WrongType("a branch is not its value: use its result()")

    def __reduce__(self) -> NoReturn:
        raise WrongType("a branch is replaced by its value only in a plain list, tuple or dict")

    def __eq__(self, other: object) -> bool:
        if isinstance(other, (int, float, str, bytes)):
            raise WrongType(f"{self!r} is used in a comparison, and is not its value: use its result()")
        return self is other

    def __hash__(self) -> int:
        return id(self)

    def __repr__(self) -> str:
        return f"<Branch {self._call.number} of {name_of(self._call.function)}>"


def history(calls: Iterable[Call]) -> int:
    """Give the bits of the calls and of their ancestors."""
    return functools.reduce(operator.or_, (one.ancestors | 1 << one.number for one in calls), 0)


def latest(calls: Iterable[Call]) -> list[Call]:
    """Leave out each call that comes before another one: the later branch contains the earlier one."""
    distinct = list(dict.fromkeys(calls))
    earlier = functools.reduce(operator.or_, (one.ancestors for one in distinct), 0)
    return [one for one in distinct if not earlier >> one.number & 1]


def with_values(given: Any) -> Any:
    """Copy lists, tuples and dicts, with the value of each branch in its place."""
    return replaced(given, lambda branch: branch._call.value)


def replaced(given: Any, replace: Callable[[Branch[Any]], Any]) -> Any:
    """Copy lists, tuples and dicts, with each branch replaced."""
    # `isinstance` would load a lazy proxy.
    if type(given) is Branch:
        return replace(given)
    if type(given) in (list, tuple):
        return type(given)(replaced(one, replace) for one in given)
    if type(given) is dict:
        return {key: replaced(one, replace) for key, one in given.items()}
    return given
