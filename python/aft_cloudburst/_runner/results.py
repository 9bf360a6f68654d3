"""Puts what a function has returned into the report."""

from typing import Any, Iterable, List

from .._code import values
from .._protocol.fingerprints import digest_by_value
from .messages import Value


def fill(returned: Any, result: Any, is_last: bool, classes: Any) -> None:
    """Fill an ``Arguments``. The next functions get each element of a tuple as an argument."""
    elements = result if type(result) is tuple and not is_last else (result,)
    values.fill_arguments(returned, elements, classes)


def is_invalid(result: Any, invalid_results: Iterable[bytes], classes: Any) -> bool:
    """Whether a result ends its branch. Types must match as in Cloudburst, so ``0`` is not ``False``.

    Cloudburst compares pickles, but those of equal values differ between Pythons and between processes.
    """
    for serialized in invalid_results:
        listed = Value.FromString(serialized)
        invalid = values.decode(listed.body, listed.encoding, classes)
        # This spares a large result its digest. A string's subclass travels as a plain string.
        may_be_equal = type(invalid).__name__ == type(result).__name__ or isinstance(result, str)
        if may_be_equal and _digest_of(invalid, classes) == _digest_of(result, classes):
            return True
    return False


def of_batch(results: Any, calls: int) -> List[Any]:
    """Give one result for each call of a batching function."""
    listed = results if isinstance(results, list) else [results]
    # Cloudburst ignores further results, which cannot go to a wrong caller if there is only one.
    if len(listed) < calls or len(listed) > calls > 1:
        raise ValueError("a batching function must return one result for each call")
    return listed[:calls]


def _digest_of(value: Any, classes: Any) -> bytes:
    body, encoding = values.encode(value, classes)
    return digest_by_value([("", encoding or 0, body)])
