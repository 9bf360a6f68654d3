"""What the futures of both clients have in common."""

from typing import Any, Tuple

from .._code.references import CloudburstReference
from .requests import checked_text


class FutureBase:
    """Names a call. It holds no result, so a program can keep or drop any number of them."""

    def __init__(self, call_id: str) -> None:
        #: The id of the call, which is also the key of its result.
        self.id = checked_text("the id of a future", call_id)

    @property
    def obj_id(self) -> str:
        """Cloudburst's name for ``id``."""
        return self.id

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id}>"

    def __reduce__(self) -> Tuple[Any, ...]:
        """Travel as a reference, which the executor replaces by the result."""
        return CloudburstReference, (self.id, True)
