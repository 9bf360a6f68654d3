"""Calls the functions of `tests/cloudburst/programs/habits.py`."""

from cloudburst_cluster import dump, messages


def call_of(cloudburst, name, *arguments):
    """Register the functions, and make the call of one."""
    cloudburst.function("habit", "habits.habit")
    values = [dump(argument) for argument in (name, *arguments)]
    return messages().FunctionCall(name="habit", arguments={"values": values})


def run(cloudburst, name, *arguments):
    """Call a function, and wait for its result."""
    return cloudburst.run(call_of(cloudburst, name, *arguments))
