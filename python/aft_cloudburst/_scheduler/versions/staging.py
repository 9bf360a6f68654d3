"""Judges a deployment in progress by the reports of the executors. No I/O."""

from typing import Callable, List, Mapping, Sequence

from ..._protocol.errors import Refused
from ..._protocol.versions import LOADED, LOADING, for_users, version_of
from .needed import NeededVersions, Replies, Version
from .planning import Executor


def has_room(needed: NeededVersions, executors: Sequence[Executor], count: int) -> bool:
    """Whether a version with this many functions can be staged. ``Refused`` if waiting cannot help."""
    if needed.mode.is_local:
        return True
    # An executor that is not ready, such as one whose sidecar restarts, may be ready in a moment.
    usable = [one for one in executors if not one.has_registered_function]
    current = {version.id for version in needed.current.values()}
    soon_free = [
        one for one in usable if current.isdisjoint(map(version_of, filter(one.holds, one.deployed)))
    ]
    if len(soon_free) < count:
        raise Refused(too_few_executors(count, len(soon_free)))
    return sum(one.is_free and one.is_ready for one in usable) >= count


def too_few_executors(needed: int, spare: int) -> str:
    """Word the refusal of a deployment in cluster mode."""
    return (
        f"it needs {needed} spare executors, one for each function, and there are {spare}; "
        f"add {needed - spare}, and deploy again. Nothing has changed"
    )


def is_loaded(
    version: Version,
    executors: Sequence[Executor],
    replies: Replies,
    deaths: Mapping[str, int],
    replicas_of: Callable[[str], Sequence[str]],
) -> bool:
    """Whether calls can take the staged version. Raises ``Refused`` if they never will."""
    functions = version.functions()
    for function in functions:
        _check_load(function, executors, deaths)
    # With --pin-everywhere, all calls would otherwise go to the first executor for a moment.
    prompt = [one for one in executors if not one.is_slow]
    is_spreading = any(_awaited(one, replies, functions) for one in prompt)
    return all(map(replicas_of, functions)) and not is_spreading


def _check_load(function: str, executors: Sequence[Executor], deaths: Mapping[str, int]) -> None:
    name = for_users(function)
    if deaths.get(function):
        raise Refused(f"an executor has died while it was loading the function {name!r}")
    for one in executors:
        state = one.deployed.get(function, LOADED)
        if state not in (LOADED, LOADING):
            raise Refused(f"the executor {one.location} cannot load the function {name!r}: {state}")


def _awaited(executor: Executor, replies: Replies, functions: List[str]) -> bool:
    ordered = replies.to(executor.location).loads
    return any(name in ordered or executor.deployed.get(name) == LOADING for name in functions)
