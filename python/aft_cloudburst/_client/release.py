"""Builds the message ``Release`` from the DAGs of an application."""

import functools
import hashlib
import json
from typing import Any, Callable, Dict, Iterable, List, Mapping, Tuple

from .._code import source
from .._code.messages import PYTHON, Code, has_bytecode
from .._code.pickles import looks_pickled
from .._protocol.stored import ENCODING_STRING
from . import messages
from .code_digest import digest_of_code
from .code_pickler import FunctionPickler
from .dags import ISOLATIONS, Dag
from .source_files import SourceFiles

#: How many of the largest parts an error names.
_NAMED_PARTS = 5
#: The names of a DAG and of one of its functions.
_Key = Tuple[str, str]


def make_release(application: str, dags: Mapping[str, Dag], include: Iterable[Any]) -> Any:
    """Collect the source, and pickle the functions. Raises ``ValueError`` if that is too large."""
    functions = {(name, key): code for name, dag in dags.items() for key, code in dag.functions.items()}
    with SourceFiles(functions.values(), include) as files:
        sizes = files.sizes()
        _check_size(application, sum(sizes.values()), sizes)
        archive = source.pack(files.read())
    pickler = FunctionPickler(files.modules)
    codes = _pickle(functions, pickler)
    release = messages.Release(application=application, source=archive)
    # The order of a dict is no reason for a new version.
    for name in sorted(dags):
        deployed = release.dags.add(
            dag=graph_of(name, dags[name], functools.partial(_serialize, pickler))
        )
        deployed.functions.extend(codes[name, key].SerializeToString() for key in dags[name].functions)
        isolation = dags[name].isolation
        if isolation is not None:
            deployed.isolation = ISOLATIONS[isolation]
    release.digest = _digest(release)
    sizes.update({f"the function {key!r}": code.ByteSize() for (_, key), code in codes.items()})
    _check_size(application, release.ByteSize(), sizes)
    return release


def _pickle(functions: Mapping[_Key, Any], pickler: FunctionPickler) -> Dict[_Key, Any]:
    pickled = {(dag, name): pickler.dump(name, function) for (dag, name), function in functions.items()}
    # A release without code of the script must not depend on the script, or on its Python.
    uses_script = any(function.uses_script for function in pickled.values())
    spare = pickler.dump_script_classes() if uses_script else {}
    codes = {}
    for key, function in pickled.items():
        code = Code(body=function.body, names_classes=True)
        for name in sorted(spare.keys() - function.script_classes):
            code.spare_classes.add(name=name, body=spare[name])
        if has_bytecode(code.SerializeToString()):
            code.python = PYTHON
        codes[key] = code
    return codes


def graph_of(name: str, dag: Dag, serialize: Callable[[str, Any], bytes]) -> Any:
    """Make the message ``Dag``. ``serialize`` gets a function's name, and one of its invalid results."""
    graph = messages.Dag(name=name)
    for function in dag.functions:
        results = dag.invalid_results.get(function, ())
        graph.functions.add(
            name=function,
            is_conditional=function in dag.invalid_results,
            invalid_results=[serialize(function, result) for result in results],
            needs_gpu=function in dag.gpu_functions,
            is_batching=function in dag.batching_functions,
        )
    for predecessor, successor in dag.connections:
        graph.connections.add(source=predecessor, sink=successor)
    return graph


def _serialize(pickler: FunctionPickler, function: str, result: Any) -> bytes:
    """Make the ``Value`` of an invalid result."""
    if type(result) is str:
        value = messages.Value(body=result.encode(), encoding=ENCODING_STRING)
    else:
        body = result if type(result) is bytes else pickler.dump_result(function, result)
        value = messages.Value(body=body)
    serialized: bytes = value.SerializeToString()
    return serialized


def _digest(release: Any) -> bytes:
    """Digest what a release means, which is independent of the way in which a process serializes it."""
    described: List[Any] = [hashlib.sha256(release.source).hexdigest()]
    for deployed in release.dags:
        connections = [(connection.source, connection.sink) for connection in deployed.dag.connections]
        isolation = deployed.isolation if deployed.HasField("isolation") else None
        functions = list(map(_describe, deployed.dag.functions, deployed.functions))
        described.append([deployed.dag.name, connections, isolation, functions])
    return hashlib.sha256(json.dumps(described).encode()).digest()


def _describe(function: Any, serialized: bytes) -> List[Any]:
    code = Code.FromString(serialized)
    pickles = [code.body, *(spare.body for spare in code.spare_classes)]
    results = [messages.Value.FromString(result) for result in function.invalid_results]
    return [
        [function.name, function.is_conditional, function.needs_gpu, function.is_batching, code.python],
        [digest_of_code(pickled).hex() for pickled in pickles],
        [(result.encoding, _digest_of_value(result.body).hex()) for result in results],
    ]


def _digest_of_value(body: bytes) -> bytes:
    try:
        return digest_of_code(body) if looks_pickled(body) else body
    except (ValueError, KeyError):
        # These are a caller's own bytes.
        return body


def _check_size(application: str, total: int, sizes: Mapping[str, int]) -> None:
    if total <= source.BYTES_MAX:
        return
    largest = sorted(sizes, key=sizes.__getitem__, reverse=True)[:_NAMED_PARTS]
    parts = ", ".join(f"{part} ({sizes[part]:,} bytes)" for part in largest)
    raise ValueError(
        f"cannot deploy {application!r}: it has {total:,} bytes, and the limit is "
        f"{source.BYTES_MAX >> 20} MiB; store large data with put_object, or install it on the "
        f"executors. The largest parts are {parts}"
    )
