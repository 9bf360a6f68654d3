"""Transaction ids and attempt ids.

A transaction id is any text of 1 to 256 bytes. In requests and in the store, an id is written as a
*name*: letters, digits, ``_``, ``:`` and ``-`` stand for themselves, every other byte is ``=`` and two
hexadecimal digits. A name longer than 128 bytes is cut and ends in a hash. An attempt id is the name, a
dot, and a random part.

`new_id` makes UUIDs of version 7, which begin with the time. The sidecar keeps outcomes for a limited
time and refuses an older id.
"""

from __future__ import annotations

import os
import re
import time

from aft.errors import InvalidRequest, WrongType, quoted

__all__ = ["base_of", "new_id"]

ID_BYTES_MAX = 256
NAME_BYTES_MAX = 128
"""Longer names are cut and end in a hash."""

SUCCESSORS_MAX = 1024
"""How many successors of an aborted id are tried."""
_READABLE_BYTES_MAX = 48
_RANDOM_BYTES = 10
_PLAIN = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_:-")
_ATTEMPT = re.compile(r"[A-Za-z0-9_:=-]{1,128}(\.[A-Za-z0-9_:-]{0,32})?")
_ESCAPED = re.compile("=([0-9A-F]{2})")
_UUID7 = re.compile(
    "[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}", re.ASCII | re.IGNORECASE
)
"""Ids that tell their age. The sidecar has the same pattern, so both agree on the age of a successor."""
_NONCE = re.compile("0|[0-9a-f]{16}")
_HASHED = re.compile("=x[0-9a-f]{64}$")


class AttemptId(str):
    """An attempt id, with the facts that its text does not tell."""

    transaction_id: str | None
    """The transaction id. The text of an attempt id does not tell a long transaction id."""

    traceparent: str = ""
    """The span below which the sidecar's spans belong, as W3C's header. Empty without OpenTelemetry."""

    branch: int = 0
    """Tells the requests of this function from those of parallel functions. 0 in the first function."""

    def __new__(cls, text: str, transaction_id: str | None) -> AttemptId:
        """Note the transaction id."""
        attempt = super().__new__(cls, text)
        attempt.transaction_id = transaction_id
        return attempt

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        """Pickle as plain text: the other facts hold in this process only."""
        return str, (str(self),)


def new_id() -> str:
    """Make a transaction id. Keep the id to retry the transaction."""
    return _uuid7(time.time_ns() // 1_000_000, os.urandom(_RANDOM_BYTES))


def base_of(attempt: str) -> str:
    """Give the transaction id of an attempt id (``txn.attempt``).

    An attempt id does not tell a long transaction id. Then ``InvalidRequest`` is raised.
    """
    found = id_of_attempt(checked_attempt_id(attempt))
    if found is None:
        raise InvalidRequest(
            f"{quoted(attempt)} does not tell its id: keep the id where the transaction begins"
        )
    return found


def id_of_attempt(attempt: str) -> str | None:
    """Give the transaction id of an attempt id; ``None`` if the id is too long to be told."""
    name = name_of_attempt(attempt)
    if "=" not in name and name.isascii():
        return name
    if _HASHED.search(name):
        return None
    try:
        return _ESCAPED.sub(lambda found: chr(int(found[1], 16)), name).encode("latin-1").decode()
    except UnicodeError:
        return None


def id_if_attempt(text: str) -> str | None:
    """Give the transaction id that a text tells, if the text has the form of a sidecar's attempt id."""
    name, _, nonce = text.partition(".")
    if not _NONCE.fullmatch(nonce) or (nonce == "0" and created_ms(name) is None):
        return None
    found = id_of_attempt(name)
    return found if found and name_of_id(found) == name else None


def checked_nonce(random: int) -> str:
    """Make a nonce as a sidecar does: 32 random bits, and 32 check bits that follow from them."""
    return f"{random:08x}{(random * 0x9E3779B1 + 0xAF7A77E5) & 0xFFFFFFFF:08x}"


def has_check_bits(attempt: str) -> bool:
    """Whether the nonce of an attempt id shows that a sidecar has made it."""
    nonce = nonce_of(attempt)
    return bool(_NONCE.fullmatch(nonce)) and checked_nonce(int(nonce[:8], 16)) == nonce


def nonce_of(attempt: str) -> str:
    """Give the part of an attempt id that tells it from the other attempts of its transaction id."""
    return attempt.partition(".")[2]


def is_of_same_try(attempt: str, first: str) -> bool:
    """Whether an attempt is that of a DAG's first function, or has gone on from its token."""
    return nonce_of(attempt)[:8] == nonce_of(first)[:8]


def name_of_attempt(attempt: str) -> str:
    """Give the name in an attempt id."""
    return attempt.partition(".")[0]


def escaped(id: str) -> str:  # noqa: A002
    """Write an id as a name of any length, as start requests do."""
    return "".join(chr(byte) if byte in _PLAIN else f"={byte:02X}" for byte in id.encode())


def name_of_id(id: str) -> str:  # noqa: A002
    """Write an id as a name of up to 128 bytes."""
    whole = escaped(id)
    if len(whole) <= NAME_BYTES_MAX:
        return whole
    readable = whole[:_READABLE_BYTES_MAX]
    # Do not cut an escaped byte in two.
    cut = readable.rfind("=", _READABLE_BYTES_MAX - 2)
    return f"{readable[:cut] if cut >= 0 else readable}=x{sha256(id.encode()).hex()}"


def id_from_request(text: str) -> str:
    """Read the id of a start request: plain if there is no ``=``, otherwise a name."""
    if "=" not in text:
        return checked_id(text)
    found = id_of_attempt(text) if "." not in text else None
    if found is None or escaped(found) != text:
        raise InvalidRequest(f"{quoted(text)} is not written as a transaction id is")
    return checked_id(found)


def checked_id(id: str) -> str:  # noqa: A002
    """Return a transaction id, or raise if it is not valid."""
    if not isinstance(id, str):
        raise WrongType(f"a transaction id must be a str, not {type(id).__name__}")
    try:
        size = len(id.encode())
    except UnicodeEncodeError:
        raise InvalidRequest(f"the transaction id {quoted(id)} cannot be written as UTF-8") from None
    if not 1 <= size <= ID_BYTES_MAX:
        raise InvalidRequest(f"a transaction id has 1 to {ID_BYTES_MAX} bytes, {quoted(id)} has {size}")
    return id


def checked_attempt_id(attempt: str) -> str:
    """Return an attempt id, or raise if it is not valid."""
    if not _ATTEMPT.fullmatch(attempt):
        raise InvalidRequest(f"{quoted(attempt)} is not an attempt id")
    return attempt


def successor(id: str) -> str:  # noqa: A002
    """Give the successor of an id: retries use the successor when the outcome of the id is ABORTED.

    The successor depends on ``id`` alone. So all processes that retry ``id`` use the same successor, and
    the transaction still takes effect once. The successor has the age of ``id``, so both expire
    together.
    """
    digest = sha256(b"aft successor " + id.encode())
    created = created_ms(id)
    if created is None:
        return f"next-{digest[:16].hex()}"
    return _uuid7(created, digest[:_RANDOM_BYTES])


def scoped(scope: str | None, id: str) -> str:  # noqa: A002
    """Give the id that stands for ``id`` in a scope, as all sidecars do. It has no age."""
    if not scope:
        return id
    return f"scoped-{sha256(b'aft scope ' + sha256(scope.encode()) + id.encode())[:16].hex()}"


def created_ms(id: str) -> int | None:  # noqa: A002
    """Give the time in an id, in milliseconds since the Unix epoch; ``None`` if the id has none."""
    return int(id[:8] + id[9:13], 16) if _UUID7.fullmatch(id) else None


def _uuid7(unix_ms: int, random: bytes) -> str:
    tail = int.from_bytes(random, "big")
    # 48 bits of time, 4 of version, 12 random, 2 of variant, 62 random.
    number = (unix_ms & (1 << 48) - 1) << 80 | 7 << 76 | (tail >> 62 & 0xFFF) << 64
    number |= 0b10 << 62 | tail & (1 << 62) - 1
    digits = f"{number:032x}"
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


def sha256(data: bytes) -> bytes:
    """Hash data."""
    # Few programs need a hash, and the import loads OpenSSL.
    import hashlib

    return hashlib.sha256(data).digest()
