"""Prints the public names and signatures of the Python client in a tree of source code.

This is a program of its own, because the tests have imported the current client.
"""

from __future__ import annotations

import ast
import enum
import importlib
import inspect
import re
import sys
from pathlib import Path
from unittest import mock

#: Libraries that only some modules need. The surface is the same without them.
OPTIONAL = re.compile(
    r"^(?:from|import) ((?:celery|cloudpickle|dask|distributed|kombu|ray)\b[\w.]*)", re.MULTILINE
)
PROTOCOLS = {"call", "enter", "exit", "aenter", "aexit", "iter", "aiter", "len", "contains"}
PROTOCOLS |= {"getitem", "setitem", "delitem"}


class Default:
    """Stands for each default value, because a default may change."""

    def __repr__(self):
        return "..."


def signature_of(function, *, is_method=False):
    parameters = list(inspect.signature(function).parameters.values())[int(is_method) :]
    plain = [
        one.replace(annotation=one.empty, default=one.empty if one.default is one.empty else Default())
        for one in parameters
    ]
    return str(inspect.Signature(plain))


def is_ours(thing):
    return getattr(thing, "__module__", "").split(".")[0] == "aft"


def is_public(name):
    return not name.startswith("_") or (name.startswith("__") and name.strip("_") in PROTOCOLS)


def of_function(name, function, *, is_method=False):
    yield name + signature_of(function, is_method=is_method)
    if inspect.iscoroutinefunction(function):
        yield f"{name} is a coroutine function"


def of_class(name, kind):
    if issubclass(kind, enum.Enum):
        yield from (f"{name}.{member}" for member in kind.__members__)
        return
    if issubclass(kind, BaseException):
        yield from (
            f"{name} is a {base.__name__}" for base in kind.__mro__[1:-2] if is_public(base.__name__)
        )
    if is_ours(kind.__init__) and name.rpartition(".")[2] not in MADE_BY_THE_CLIENT:
        yield name + signature_of(kind.__init__, is_method=True)
    for base in filter(is_ours, kind.__mro__):
        assigned = re.findall(r"\bself\.([a-z]\w*)(?:: [^=\n]+)? = ", inspect.getsource(base))
        for member in filter(
            is_public, {*vars(base), *vars(base).get("__annotations__", ()), *assigned}
        ):
            yield f"{name}.{member}"
            found = inspect.getattr_static(kind, member, None)
            if isinstance(found, classmethod | staticmethod):
                yield from of_function(f"{name}.{member}", getattr(kind, member))
            elif inspect.isfunction(found):
                yield from of_function(f"{name}.{member}", found, is_method=True)


#: Users get these objects from the client. The constructors take private parts of the client.
MADE_BY_THE_CLIENT = {"Transaction", "TransactionScope", "AsyncTransaction", "AsyncTransactionScope"}
MADE_BY_THE_CLIENT |= {"Map", "AsyncMap"}


def defined_in(path):
    """The names that a module defines at its top level."""
    for node in ast.parse(path.read_text()).body:
        targets = getattr(node, "targets", [getattr(node, "target", node)])
        yield from filter(None, (getattr(one, "id", getattr(one, "name", None)) for one in targets))


def of_module(name, path, seen):
    module = importlib.import_module(name)
    yield name
    for member in getattr(module, "__all__", None) or filter(is_public, defined_in(path)):
        thing = getattr(module, member)
        yield f"{name}.{member}"
        if inspect.isfunction(thing):
            yield from of_function(f"{name}.{member}", thing)
        elif inspect.isclass(thing) and is_ours(thing) and thing not in seen:
            seen.add(thing)
            yield from of_class(f"{name}.{member}", thing)


def main(root):
    sys.path[0] = str(root)
    modules = {}
    for path in (root / "aft").rglob("*.py"):
        for name in OPTIONAL.findall(path.read_text()):
            sys.modules.update({one: mock.MagicMock() for one in (name, name.split(".")[0])})
        parts = [part for part in path.relative_to(root).with_suffix("").parts if part != "__init__"]
        if all(map(is_public, parts)):
            modules[".".join(parts)] = path
    # The members of a class are listed once, under the shortest name of the class.
    seen = set()
    for name in sorted(modules):
        for line in of_module(name, modules[name], seen):
            print("python", line)  # noqa: T201


if __name__ == "__main__":
    main(Path(sys.argv[1]) / "python")
