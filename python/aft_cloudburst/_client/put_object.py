"""Makes ``put_object`` a command of the scheduler.

Anna's protocol has no field for the cause of a refusal. And with ``--clients-use-anna``, a direct write
would lose to each commit, because Cloudburst's timestamps are far smaller than those of commits.
"""

import functools
from typing import Any, Callable

from . import channel


def naming_causes(serializer: Any, original: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap ``put_object``. The wrapper raises ``RuntimeError`` if the store refuses the value."""

    @functools.wraps(original)
    def put_object(connection: Any, key: str, value: Any) -> Any:
        if "_aft_writes_directly" not in vars(connection):
            try:
                channel.run(connection, _command(serializer, key, value))
                return {key: True}
            except channel.ForeignScheduler:
                # Cloudburst's own scheduler commits nothing, so its clients write as they always do.
                connection._aft_writes_directly = True
        return original(connection, key, value)

    return put_object


def _command(serializer: Any, key: str, value: Any) -> Any:
    command = channel.Command()
    command.put.key = key
    if isinstance(value, set):
        command.put.members.extend([serializer.dump(member) for member in value])
    else:
        command.put.value = serializer.dump(value)
    return command
