"""Ties an answer to its pin. Cloudburst would take a late answer for that of the next pin.

A label is a last field of a message, which Cloudburst's own code does not know, and skips.
"""

import os
from typing import NamedTuple

#: The kinds of labels: of a pin and its answer, of a pin that is taken back, and of a report.
PIN, WITHDRAWN, LOADING = b"p", b"w", b"l"
#: The tag of the field 2000, and its length.
_HEAD = b"\x82\x7d\x11"
_ID_BYTES = 16


class Label(NamedTuple):
    """Both fields are empty for a message without a label."""

    kind: bytes
    pin_id: bytes

    @property
    def activity(self) -> str:
        """The name under which an executor tells that it loads the function of this pin."""
        return "pin " + self.pin_id.hex()

    def on(self, message: bytes) -> bytes:
        """Add this label to a message."""
        return message + _HEAD + self.kind + self.pin_id if self.pin_id else message


def new_pin_id() -> bytes:
    """Name a pin. It keeps its id when it is sent again."""
    return os.urandom(_ID_BYTES)


def label_of(message: bytes) -> Label:
    """Read the label of a message."""
    head, kind = message[-_ID_BYTES - 4 : -_ID_BYTES - 1], message[-_ID_BYTES - 1 : -_ID_BYTES]
    return Label(kind, message[-_ID_BYTES:]) if head == _HEAD else Label(b"", b"")
