"""The errors of this package. Each class stands for one reaction."""


class UnknownCloudburst(Exception):
    """Cloudburst is missing, or this package does not know the variant."""


class TemporaryError(Exception):
    """The attempt has no effect, and a new attempt may succeed."""


class Refused(Exception):
    """The request has no effect, and would fail again."""


class OutcomeUnknown(Exception):
    """The commit was sent, and its outcome did not become known in time."""


class AlreadyCommitted(Exception):
    """Another attempt at the transaction id has taken effect."""

    def __init__(self, session: str) -> None:
        super().__init__("the call has taken effect before")
        #: The session token of the commit, as a start request takes it. May be empty.
        self.session = session
