"""How a scheduler asks its executors where its tries are, and takes tries away from them.

ALGORITHM.md has the argument in "Calls of Cloudburst".
"""

from typing import NamedTuple, Sequence

#: A function's progress on its executor. A function that waits for references has not begun.
NOT_BEGUN, RUNNING, DONE = range(3)
#: A function's gate. It cannot begin behind a held or withdrawn gate, and a sink cannot end its call
#: there. A sink's gate is passed before the commit, the response or the error leaves the executor.
OPEN, HELD, WITHDRAWN, PASSED = range(4)
#: How a sink has ended: the caller has its answer, or the scheduler must do the rest. Between
#: `ANSWERING` and `ANSWERED`, its message leaves whatever becomes of the gate.
UNDECIDED, ANSWERED, RETURNED, ANSWERING = range(4)

#: What a scheduler can ask for. `HOLD` closes the gate of a function that has not begun, until `RESUME`.
#: `WITHDRAW` closes a gate permanently unless it is passed, and `DROP` closes even a passed one.
WATCH, HOLD, RESUME, WITHDRAW, DROP = range(5)


class Order(NamedTuple):
    """What a scheduler wants for one function of a try."""

    try_name: str
    #: Empty for a single function.
    function: str
    is_sink: bool
    action: int = WATCH


class RollCall(NamedTuple):
    """A scheduler's question. The answer has one `Sighting` for each order."""

    orders: Sequence[Order]
    #: The executors to which this one has lost a trigger, so that it should connect again.
    unreached: Sequence[str] = ()


class Sighting(NamedTuple):
    """What an executor knows of one function of a try, after it has carried out the order."""

    progress: int = NOT_BEGUN
    gate: int = OPEN
    outcome: int = UNDECIDED
    #: Whether the function has done what no abort undoes.
    has_side_effects: bool = False
    #: For how long the function has run.
    took_s: float = 0.0
    #: The fields above cover this much of the past. The executor may have forgotten an earlier run.
    known_s: float = float("inf")
    #: Whether a message for the function waits there, or the function waits for references.
    is_queued: bool = False
    #: When the executor has last looked at all its messages. `is_queued` misses later ones.
    looked_s_ago: float = float("inf")
