"""Keeps calls out of the batches that Cloudburst's main loop would mix up.

That loop judges all calls of a batch by one of them. So it runs a function that still lacks a trigger,
drops one that has all, and gives each conditional function the last trigger of the batch.
"""

from typing import Any, List


class BatchSize:
    """Allows batches only until a call with several triggers or a condition reaches this executor."""

    def __init__(self, server: Any, conditional_type: int) -> None:
        self._server, self._size = server, server.BATCH_SIZE_MAX
        self._conditional_type = conditional_type

    def checking(self, message_class: Any) -> Any:
        """Wrap the class of schedules: DAGs can share a function whose calls are batched already."""
        return _Schedules(message_class, self)

    def follow(self, schedules: List[Any]) -> None:
        """Take note of calls that are about to run."""
        for schedule in schedules:
            self.check(schedule)
        self._server.BATCH_SIZE_MAX = self._size

    def check(self, schedule: Any) -> None:
        """End the batches if a call must not be in one."""
        if self._size == 1:
            return
        is_conditional = any(
            member.type == self._conditional_type and member.name == schedule.target_function
            for member in schedule.dag.functions
        )
        if is_conditional or len(schedule.triggers) > 1:
            self._size = self._server.BATCH_SIZE_MAX = 1


class _Schedules:
    """Stands for the class of schedules in the main loop, which has no other hook for their arrival."""

    def __init__(self, message_class: Any, size: BatchSize) -> None:
        self._message_class = message_class
        self._size = size
        self._last = message_class()

    def __call__(self) -> Any:
        # The loop makes a message before each receive, so also once after the last schedule.
        self._size.check(self._last)
        self._last = self._message_class()
        return self._last

    def __getattr__(self, name: str) -> Any:
        return getattr(self._message_class, name)
