"""Tells whether two pickles have the same code, also if they come from different processes.

A pickle shows which of its equal strings were one object. That differs between a module that Python has
just compiled and the same module from its cache, so the bytes differ on the second run of a script.
"""

import hashlib
import pickletools
from typing import Dict, Iterator, Tuple

_PUTS = frozenset(["MEMOIZE", "PUT", "BINPUT", "LONG_BINPUT"])
_GETS = frozenset(["GET", "BINGET", "LONG_BINGET"])
_TEXTS = frozenset(
    ["SHORT_BINUNICODE", "BINUNICODE", "BINUNICODE8", "SHORT_BINBYTES", "BINBYTES", "BINBYTES8"]
)


def digest_of_code(pickled: bytes) -> bytes:
    """Digest a pickle as if it repeated each shared string."""
    digest = hashlib.sha256()
    #: What stands for each entry of the pickle's memo: a string's digest, or another object's number.
    memo: Dict[object, bytes] = {}
    objects = 0
    text = b""
    for name, argument, encoded in _operations(pickled):
        if name in _PUTS:
            objects += not text
            memo[len(memo) if argument is None else argument] = text or b"h%d\n" % objects
        elif name != "FRAME":
            text = b"V" + hashlib.sha256(encoded).digest() if name in _TEXTS else b""
            digest.update(memo[argument] if name in _GETS else text or encoded)
    return digest.digest()


def _operations(pickled: bytes) -> Iterator[Tuple[str, object, bytes]]:
    """Yield the name, the argument and the bytes of each operation but the final STOP."""
    name, argument, start = "", None, 0
    for operation, next_argument, position in pickletools.genops(pickled):
        end = position or 0
        if name:
            yield name, argument, pickled[start:end]
        name, argument, start = operation.name, next_argument, end
