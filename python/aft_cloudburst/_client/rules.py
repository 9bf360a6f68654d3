"""Which commands may be repeated, and what a caller is told about the others."""

from typing import Any, NamedTuple


class Rules(NamedTuple):
    """How one kind of command is delivered."""

    has_ticket: bool = True
    #: What the caller is told if the command may have taken effect. Empty if it changes nothing.
    doubt: str = ""
    #: A second run does no harm.
    is_repeatable: bool = True


_IN_DOUBT = "it may have taken effect"
_RULES = {
    **dict.fromkeys(["versions", "calls", "wait", "drain", "finish", "ping"], Rules(has_ticket=False)),
    **dict.fromkeys(["future", "read", "list"], Rules()),
    **dict.fromkeys(["write", "cancel", "register"], Rules(doubt=_IN_DOUBT)),
    "deploy": Rules(doubt="it may have deployed it, so try again"),
    # A `client_id` makes the call of a DAG repeatable.
    **dict.fromkeys(
        ["invoke", "call_dag", "call_function"],
        Rules(doubt="the call may have taken effect, or may still do so", is_repeatable=False),
    ),
    # A second rollback would undo the first one.
    "rollback": Rules(
        doubt="it may have rolled back, so list the versions before you try again", is_repeatable=False
    ),
    # A second run would fail because of the first one.
    **dict.fromkeys(["register_dag", "delete_dag"], Rules(doubt=_IN_DOUBT, is_repeatable=False)),
}


def kind_of(command: Any) -> str:
    """Name the field that a ``Command`` has."""
    # The fields come in the order of their numbers, and the ticket has the first one.
    name: str = command.ListFields()[-1][0].name
    return name


def rules_of(kind: str) -> Rules:
    """Look up the rules for a field of ``Command``."""
    return _RULES[kind]
