"""Calls the functions of `tests/cloudburst/programs/habits.py`."""

from cloudburst_cluster import dump, messages


def call_of(cloudburst, name, *arguments):
    """Register the functions, and make the call of one."""
    value = messages().Value(body=b"chabits\nhabit\n.").SerializeToString()
    cloudburst.store.put_object("funcs/habit", value)
    values = [dump(one) for one in (name, *arguments)]
    return messages().FunctionCall(name="habit", arguments={"values": values})


def run(cloudburst, name, *arguments):
    """Call a function, and wait for its result."""
    return cloudburst.run(call_of(cloudburst, name, *arguments))
