"""The functions that `sized_jobs.py` calls."""

from typing import Any


def make(_cloudburst: Any, size: int) -> bytes:
    """Return this many bytes."""
    return bytes(size)


def measure(_cloudburst: Any, value: bytes) -> int:
    """Return the length of the argument."""
    return len(value)


def put_one(cloudburst: Any, key: str, *_inputs: Any) -> int:
    """Write one key."""
    cloudburst.put(key, 1)
    return 1


def count(_cloudburst: Any, *inputs: Any) -> int:
    """Return the number of arguments."""
    return len(inputs)


def rewrite(cloudburst: Any, size: int) -> int:
    """Increment this many keys."""
    values = cloudburst.get([f"wide/{number}" for number in range(size)])
    for key, value in values.items():
        cloudburst.put(key, value + 1)
    return len(values)


def add_and_read(cloudburst: Any, size: int) -> int:
    """Add a member that the set has already, and return the set's size."""
    cloudburst.put(f"members/{size}", {"member 0"})
    return len(cloudburst.get(f"members/{size}"))


def add_to_each(cloudburst: Any, size: int, member: float) -> int:
    """Add a member to this many sets."""
    for number in range(size):
        cloudburst.put(f"sets/{number}", {member})
    return size
