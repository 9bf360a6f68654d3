"""The versions of deployed DAGs, and the names of their functions. ALGORITHM.md has the design."""

import json
import os
import re
from typing import Any, Dict, List, NamedTuple, Sequence, Tuple

_MARK = "@aft-"
_ID_BYTES = 8
_SUFFIX = re.compile(f"{_MARK}[0-9a-f]{{{2 * _ID_BYTES}}}")
#: Each name is part of a key, of each schedule, and of each report.
_NAME_CHARACTERS_MAX = 200

#: The states of a deployed function on an executor. Any other text is the error of its load.
LOADED, LOADING = "", "loading"

#: On Cloudburst's port for registrations: the function whose registration is a deployment. Its body is
#: a ticket, and unless the scheduler has them already, ``Arguments`` with the manifest and the code.
DEPLOY = "_aft.deploy"
TICKET_BYTES = 16
#: The response has this text, and then the packed `Progress`.
PROGRESS_AT = "aft deployment:"
UNKNOWN, WORKING, DONE, FAILED = "unknown", "working", "done", "failed"
#: Begins the ``response_id`` with which a scheduler refuses to register or to delete a DAG.
DAG_REFUSAL = "aft refuses: "


class Progress(NamedTuple):
    """What a client hears of its deployment."""

    state: str
    #: The number of the version, or the cause of the failure.
    number: int = 0
    why: str = ""


class Manifest(NamedTuple):
    """A version without its code. All names are the user's."""

    dag: str
    functions: Sequence[str]
    connections: Sequence[Tuple[str, str]]
    #: Tells whether two versions have the same DAG and the same code.
    digest: str = ""

    def encode(self) -> bytes:
        return json.dumps(self).encode()

    @staticmethod
    def decode(stored: bytes) -> "Manifest":
        # A later release may add fields.
        dag, functions, connections, digest = json.loads(stored.decode())[: len(Manifest._fields)]
        return Manifest(dag, functions, [(source, sink) for source, sink in connections], digest)

    def sources(self) -> List[str]:
        """List the functions without a predecessor."""
        sinks = {sink for _, sink in self.connections}
        return [name for name in self.functions if name not in sinks]

    def check(self) -> None:
        """Raise ``ValueError`` unless this is a DAG."""
        for name in (self.dag, *self.functions):
            _check_name(name)
        if not self.functions:
            raise ValueError("a DAG needs at least one function")
        for name in {name for link in self.connections for name in link} - set(self.functions):
            raise ValueError(f"a connection names {name!r}, which is not among the functions")
        if len(set(self.connections)) < len(self.connections):
            raise ValueError("a connection is listed twice")
        _check_order(self)


class Needs(NamedTuple):
    """A scheduler's reply to the report of an executor."""

    #: The ids of all versions that the scheduler needs.
    versions: Sequence[str] = ()
    #: The internal names of the functions to load.
    loads: Sequence[str] = ()
    #: In cluster mode: a function that has other replicas, and makes room for the one to load.
    replaced: str = ""
    #: Whether Cloudburst's policy lacks the executor's status, which comes only every 5 s by itself.
    wants_status: bool = False


def new_id() -> str:
    """Name a version."""
    return os.urandom(_ID_BYTES).hex()


def internal_name(function: str, version: str) -> str:
    """Give the name under which Cloudburst knows a function of a version."""
    return f"{function}{_MARK}{version}"


def version_of(function: str) -> str:
    """Give the id in an internal name. Empty for a registered function."""
    if _MARK not in function or not _SUFFIX.fullmatch(function[-len(_MARK) - 2 * _ID_BYTES :]):
        return ""
    return function[-2 * _ID_BYTES :]


def for_users(text: str) -> str:
    """Replace the internal names in a text by those that the user has chosen."""
    return _SUFFIX.sub("", text) if _MARK in text else text


def _check_name(name: Any) -> None:
    if not isinstance(name, str) or not 0 < len(name) <= _NAME_CHARACTERS_MAX or _SUFFIX.search(name):
        raise ValueError(
            f"{name!r:.100} cannot name a DAG or a function; "
            f"use a text of 1 to {_NAME_CHARACTERS_MAX} characters"
        )


def _check_order(manifest: Manifest) -> None:
    waiting: Dict[str, List[str]] = {name: [] for name in manifest.functions}
    for source, sink in manifest.connections:
        waiting[sink].append(source)
    while waiting:
        ready = [name for name, sources in waiting.items() if waiting.keys().isdisjoint(sources)]
        if not ready:
            raise ValueError(f"the connections form a cycle among {sorted(waiting)}")
        for name in ready:
            del waiting[name]
