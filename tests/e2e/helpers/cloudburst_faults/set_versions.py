"""Checks that the gets of a set are read-atomic, as those of a list in an ordinary key are.

A get sees one version of a key, and with it the other writes of the commit that has made this version.
A list names that commit in its last entry. The members of a set have no order, so the judge infers it.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence

from cloudburst_faults.history import Call, Operation

#: A call, and the entries of each key that it has read.
View = tuple[Call, Mapping[str, Sequence[int]]]
#: The views in which a set had each of its versions.
Versions = Mapping[frozenset[int], Sequence[View]]


def fractures(
    key: str,
    versions: Versions,
    operations: Mapping[int, Operation],
    precedes: Callable[[int, int], bool],
) -> Iterator[str]:
    """`precedes` tells whether one operation was answered before another one began."""
    for earlier, members in itertools.pairwise([frozenset(), *sorted(versions, key=len)]):
        if not earlier <= members:
            yield f"{key} had {sorted(earlier)} and {sorted(members)}, which lack a common order"
            continue
        added = [operations[number] for number in members - earlier if number in operations]
        may_be_last = [
            adder for adder in added if not any(precedes(adder.number, other.number) for other in added)
        ]
        views = versions[members]
        # All readers of one version must fit the same commit.
        if may_be_last and not any(_is_whole_in(views, adder) for adder in may_be_last):
            readers = " or ".join(str(call) for call, _ in views)
            yield f"{readers} read {sorted(members)} in {key}, without the writes of its last adder"
        yield from _missed_companions(
            key, [operations[number] for number in members & operations.keys()], views
        )


def _is_whole_in(views: Sequence[View], adder: Operation) -> bool:
    return all(adder.number in values[key] for _, values in views for key in adder.keys & values.keys())


def _missed_companions(key: str, adders: Sequence[Operation], views: Sequence[View]) -> Iterator[str]:
    """A key that each adder has written has all members, whichever of them was the last."""
    for call, values in views:
        for companion, entries in values.items():
            missed = sorted({adder.number for adder in adders}.difference(entries))
            if missed and all(companion in adder.keys for adder in adders):
                yield f"{call} read the members {missed} in {key}, but {entries} in {companion}"
