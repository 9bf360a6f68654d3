"""Turns the arguments of a task into those of its function."""

from typing import Any, Callable, Dict, Iterable, List, Tuple

from .._code import values
from .._code.references import CloudburstReference, may_have_references
from .._protocol import futures
from .._protocol.stored import Stored

#: Reads the keys of references.
Read = Callable[[List[str]], Dict[str, Stored]]


class MissingKeys(Exception):
    """Arguments refer to keys that have no value. These keys are this error's arguments."""


class FailedFuture(Exception):
    """An argument is the future of a call that has failed."""


def arguments_of(encoded: Iterable[Any], classes: Any, read: Read, is_batching: bool) -> List[Any]:
    """Decode ``Value`` messages, and replace the references among them by the values of their keys."""
    arguments: List[Any] = []
    has_references = False
    for value in encoded:
        body = value.body
        argument = values.decode(body, value.encoding, classes)
        is_pickle = not isinstance(argument, (bytes, str))
        has_references = has_references or (is_pickle and may_have_references(body))
        # Cloudburst passes the elements of a tuple as separate arguments, but not in a batch.
        arguments.extend(argument if type(argument) is tuple and not is_batching else (argument,))
    if has_references:
        _resolve(arguments, classes, read)
    return arguments


def _resolve(arguments: List[Any], classes: Any, read: Read) -> None:
    # Like Cloudburst, this looks into lists, but no deeper.
    lists = [arguments, *(argument for argument in arguments if type(argument) is list)]
    places: List[Tuple[List[Any], int, Any]] = [
        (owner, index, element)
        for owner in lists
        for index, element in enumerate(owner)
        if _is_reference(element)
    ]
    keys = list(dict.fromkeys(reference.key for _, _, reference in places))
    if not keys:
        return
    found = read(keys)
    wanted = dict.fromkeys((reference.key, bool(reference.deserialize)) for _, _, reference in places)
    missing = [key for key in keys if found[key] is None]
    if missing:
        # A call that will fail anyway need not wait for its other arguments.
        for key, deserialize in wanted:
            if futures.is_future(key):
                _value_of(key, found[key], deserialize, classes)
        raise MissingKeys(*missing)
    decoded = {(key, flag): _value_of(key, found[key], flag, classes) for key, flag in wanted}
    for owner, index, reference in places:
        owner[index] = decoded[reference.key, bool(reference.deserialize)]


def _is_reference(value: Any) -> bool:
    return isinstance(value, CloudburstReference) or values.is_instance(
        value, "cloudburst.shared.reference", "CloudburstReference"
    )


def _value_of(key: str, stored: Stored, deserialize: bool, classes: Any) -> Any:
    value = values.value_of(key, stored, deserialize, classes)
    error = futures.error_in(key, value)
    if error is not None:
        raise FailedFuture(f"an argument is the future of the call {key}, which has failed: {error}")
    return value
