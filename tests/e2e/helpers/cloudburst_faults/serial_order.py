"""Looks for a serial order of the operations that have written, by the graph of their dependencies."""

from __future__ import annotations

import graphlib
import itertools
from collections.abc import Collection, Iterable, Iterator, Mapping

from cloudburst_faults.history import Read

#: Two operations, of which the first must precede the second.
_Dependency = tuple[int, int]


def cycle_among(
    reads: Iterable[tuple[int, Read]], final: Mapping[str, tuple[int, ...]], sets: Collection[str]
) -> list[int]:
    """Operations of which each must precede the next one. Empty if there is a serial order.

    `reads` has the number of each writer with what it has read, and `final` the last value of each key.
    """
    lists = (entries for key, entries in final.items() if key not in sets)
    dependencies = [pair for entries in lists for pair in itertools.pairwise(entries)]
    for reader, read in reads:
        of_kind = _of_set if read.key in sets else _of_list
        dependencies += of_kind(reader, read.entries, final[read.key])
    graph: graphlib.TopologicalSorter[int] = graphlib.TopologicalSorter()
    for earlier, later in dependencies:
        if earlier != later:
            graph.add(later, earlier)
    try:
        graph.prepare()
    except graphlib.CycleError as error:
        return list(error.args[1])
    return []


def _of_list(reader: int, seen: tuple[int, ...], final: tuple[int, ...]) -> Iterator[_Dependency]:
    """A reader follows the writer of its value, and precedes the next writer."""
    if seen:
        yield seen[-1], reader
    if len(final) > len(seen):
        yield reader, final[len(seen)]


def _of_set(reader: int, seen: tuple[int, ...], final: tuple[int, ...]) -> Iterator[_Dependency]:
    """Additions commute, so they are ordered only by the readers that have seen or missed them."""
    for member in final:
        yield (member, reader) if member in seen else (reader, member)
