"""Turns the arguments of the client's methods into commands."""

from typing import Any, Iterable, List, Mapping, NamedTuple, Optional, Sequence, Tuple, Union

from .._code import client, values
from .._code.references import CloudburstReference
from . import messages
from .dags import Dag, check_function, check_name
from .messages import Command
from .release import graph_of, make_release

#: The first arguments of each function, by its name.
Arguments = Mapping[str, Any]
#: A function's name, or that of a conditional function with its invalid results.
DagMember = Union[str, Tuple[str, Iterable[Any]]]
Reference = CloudburstReference

_VERSION_MAX = 2**32 - 1


class Continuation(NamedTuple):
    """The call that follows another one, whose result is a further argument of each of its sources."""

    name: str
    arguments: Optional[Arguments] = None
    output_key: Optional[str] = None
    #: The ``Continuation`` that follows this one.
    continuation: Any = None


def call_dag(first: Continuation, is_direct: bool, client_id: Optional[str]) -> Any:
    """Make the command for a call and its continuations."""
    command = Command()
    call = command.invoke if is_direct else command.call_dag
    _fill_call(call, first)
    stage: Optional[Continuation] = first
    while is_direct and stage is not None:
        # The scheduler would ignore the key, as Cloudburst's does.
        if stage.output_key is not None:
            raise ValueError("a call with a direct response cannot have an output_key")
        stage = stage.continuation
    if client_id is not None:
        # An empty id would silently protect nothing.
        call.client_id = checked_text("client_id", client_id)
    return command


def _fill_call(call: Any, stage: Continuation) -> None:
    call.name = checked_text("the name of a DAG", stage.name)
    if stage.output_key is not None:
        call.output_key = checked_text("output_key", stage.output_key)
    # The test for `typing.Mapping` is slow, so it comes last.
    if not (stage.arguments is None or isinstance(stage.arguments, (dict, Mapping))):
        raise TypeError("arguments must be a dict with a list for each function, under its name")
    for function, given in (stage.arguments or {}).items():
        entry = call.arguments.add()
        entry.key = checked_text("the name of a function", function)
        # As in Cloudburst, anything but a list is the only argument.
        values.fill_arguments(entry.value, given if type(given) is list else (given,), client.CLASSES)
    if stage.continuation is None:
        return
    if not isinstance(stage.continuation, Continuation):
        raise TypeError("continuation must be an aft_cloudburst.Continuation")
    following = messages.DagCall()
    _fill_call(following, stage.continuation)
    continuation = messages.Continuation(name=following.name, call=following.SerializeToString())
    call.continuation = continuation.SerializeToString()


def call_function(name: str, arguments: Iterable[Any]) -> Any:
    """Make the command for the call of a single function."""
    command = Command()
    command.call_function.name = name
    values.fill_arguments(command.call_function.arguments, arguments, client.CLASSES)
    return command


def register(function: Any, name: str) -> Any:
    """Make the command that registers a function, or the pair of a class and its arguments."""
    check_name(name)
    check_function(name, function)
    command = Command()
    command.register.name = name
    command.register.body = client.with_python(values.to_stored(function, client.CLASSES))
    return command


def register_dag(
    name: str,
    functions: Iterable[DagMember],
    connections: Iterable[Sequence[str]],
    gpu_functions: Iterable[str],
    batching_functions: Iterable[str],
) -> Any:
    """Make the command that registers a DAG of registered functions."""
    check_name(name)
    members = listed("functions", functions)
    conditional = {member[0]: member[1] for member in members if isinstance(member, tuple)}
    names = [member[0] if isinstance(member, tuple) else member for member in members]
    dag = Dag(
        # The scheduler has the code.
        dict.fromkeys(names, id),
        connections,
        gpu_functions=gpu_functions,
        batching_functions=batching_functions,
        invalid_results=conditional,
    )
    return Command(register_dag=graph_of(name, dag, lambda _, result: values.to_stored(result, None)))


def write(objects: Mapping[str, Any]) -> Any:
    """Make the command that puts values. The members of a ``set`` are added to the stored set."""
    if not isinstance(objects, Mapping):
        raise TypeError("objects must be a dict that has each value under its key")
    command = Command()
    for key, value in objects.items():
        checked_text("a key", key)
        if isinstance(value, set):
            command.write.merges.add(key=key, members=values.to_members(value, client.CLASSES))
        else:
            command.write.changes.add(key=key, value=values.to_stored(value, client.CLASSES))
    return command


def deletion(keys: Iterable[str]) -> Any:
    """Make the command that deletes keys."""
    command = Command()
    for key in distinct_keys(keys):
        command.write.changes.add(key=key, deletes=True)
    return command


def deploy(name: str, dags: Mapping[str, Dag], include: Iterable[Any]) -> Any:
    """Make the command that deploys an application."""
    check_name(name)
    if not (isinstance(dags, Mapping) and all(isinstance(dag, Dag) for dag in dags.values())):
        raise TypeError("dags must be a dict that has each aft_cloudburst.Dag under its name")
    if not dags:
        raise ValueError("an application needs at least one DAG; delete_dag removes the last one")
    for dag_name in dags:
        check_name(dag_name)
    return Command(deploy=make_release(name, dags, include))


def rollback(name: str, version: Optional[int]) -> Any:
    """Make the command that returns to a stored version."""
    check_name(name)
    if version is not None and type(version) is not int:
        raise TypeError(f"version must be a number, and not {version!r:.100}")
    if version is not None and not 0 < version <= _VERSION_MAX:
        raise ValueError(f"there is no version {version}; versions count from 1")
    command = Command()
    command.rollback.application = name
    command.rollback.version = version or 0
    return command


def distinct_keys(keys: Iterable[str]) -> List[str]:
    """Check keys, and leave out repetitions."""
    return list(dict.fromkeys(checked_text("a key", key) for key in listed("keys", keys)))


def listed(what: str, given: Iterable[Any]) -> List[Any]:
    """Refuse a single text, which would pass for a list of letters."""
    if isinstance(given, (str, bytes)):
        raise TypeError(f"{what} must be a list, and not {given!r:.100}")
    return list(given)


def checked_text(what: str, text: Any) -> str:
    """Raise an error unless this is a text with at least one character."""
    if not isinstance(text, str):
        raise TypeError(f"{what} must be a str, and not {text!r:.100}")
    if not text:
        raise ValueError(f"{what} must not be empty")
    return text
