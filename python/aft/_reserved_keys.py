"""Keys that the clients use for themselves. Users neither use these keys nor see them in scans.

Each purpose has a prefix of its own that ends in a slash. A store may guard all keys up to the first
slash together, so a guarded transaction with one purpose does not slow the others down.
"""

from __future__ import annotations

from aft.ids import escaped, name_of_id

RESERVED = "_aft."
"""All reserved prefixes begin with this text. Other keys that begin so belong to the user."""

PREFIXES = tuple(
    f"{RESERVED}{purpose}/"
    for purpose in ("acknowledged", "cloudburst", "groups", "messages", "results", "types")
)
"""The reserved prefixes, also those of the HTTP port and of the adapter for Cloudburst."""


def is_reserved(key: str) -> bool:
    """Whether a key, or each key with this prefix, is reserved."""
    return key.startswith(PREFIXES)


def start_after_page(last: str) -> str:
    """Give the key after which a scan continues. Skips the rest of a reserved prefix."""
    ends = (prefix + chr(0x10FFFF) for prefix in PREFIXES if last.startswith(prefix))
    return max((last, *ends))


def result_key(id: str) -> str:  # noqa: A002
    """Give the key of the value that the function of a transaction id returned."""
    return f"{RESERVED}results/{name_of_id(id)}"


def messages_prefix(topic: str) -> str:
    """Give the prefix of the keys of a topic's messages."""
    return f"{RESERVED}messages/{escaped(topic)}/"


def groups_prefix(topic: str) -> str:
    """Give the prefix of the keys of the groups that consume a topic."""
    return f"{RESERVED}groups/{escaped(topic)}/"


def acknowledgement_key(topic: str, message_id: str, group_name: str) -> str:
    """Give the key which says that a group has handled a message."""
    return f"{RESERVED}acknowledged/{escaped(topic)}/{message_id}/{group_name}"
