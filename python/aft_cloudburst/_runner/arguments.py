"""Turns the arguments of a task into those of its function."""

from typing import Any, Iterable, List, Tuple

from . import values
from .library import TaskStore, value_of
from .refs import CloudburstReference, may_have_references


class MissingKeys(Exception):
    """Arguments refer to keys that have no value. These keys are this error's arguments."""


def arguments_of(encoded: Iterable[Any], store: TaskStore) -> List[Any]:
    """Decode ``Value`` messages, and replace the references among them by the values of their keys."""
    arguments: List[Any] = []
    has_references = False
    for value in encoded:
        body = value.body
        has_references = has_references or may_have_references(body)
        argument = values.decode(body, value.encoding)
        # Cloudburst passes the elements of a tuple as separate arguments.
        arguments.extend(argument if type(argument) is tuple else (argument,))
    if has_references:
        _resolve(arguments, store)
    return arguments


def _resolve(arguments: List[Any], store: TaskStore) -> None:
    # Like Cloudburst, this looks into lists, but no deeper.
    lists = [arguments, *(argument for argument in arguments if type(argument) is list)]
    places: List[Tuple[List[Any], int, CloudburstReference]] = [
        (owner, index, element)
        for owner in lists
        for index, element in enumerate(owner)
        if isinstance(element, CloudburstReference)
    ]
    keys = list(dict.fromkeys(reference.key for _, _, reference in places))
    found = store.read(keys)
    missing = [key for key in keys if found[key] is None]
    if missing:
        raise MissingKeys(*missing)
    wanted = {(reference.key, bool(reference.deserialize)) for _, _, reference in places}
    decoded = {(key, deserialize): value_of(key, found[key], deserialize) for key, deserialize in wanted}
    for owner, index, reference in places:
        owner[index] = decoded[reference.key, bool(reference.deserialize)]
