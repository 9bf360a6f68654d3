"""Compares two signatures of a Python function, as lines of the list."""

from __future__ import annotations

import ast
import inspect
import itertools

Parameter = inspect.Parameter
POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
NAMED = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)


def accepts(new, old):
    """Whether the new function takes each call that the old one took, with the same meaning."""
    new, old = _signature(new), _signature(old)
    variadic = {Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD}
    kinds = {one.kind for one in new.parameters.values()}
    if any(one.kind in variadic - kinds for one in old.parameters.values()):
        return False
    return all(_binds(new, *call) for call in _calls(old))


def _calls(signature):
    """Calls with each number of positional arguments, with and without the optional arguments."""
    parameters = list(signature.parameters.values())
    positional = [one for one in parameters if one.kind in POSITIONAL]
    for count, with_optional in itertools.product(range(len(positional) + 1), (True, False)):
        rest = [one for one in parameters[count:] if with_optional or one.default is one.empty]
        if all(one.kind != Parameter.POSITIONAL_ONLY for one in rest):
            # The name of a positional-only parameter is free.
            given = [one.name if one.kind in NAMED else None for one in positional[:count]]
            yield given, {one.name: one.name for one in rest if one.kind in NAMED}


def _binds(signature, positional, named):
    try:
        bound = signature.bind(*positional, **named).arguments
    except TypeError:
        return False
    return all(
        value in (name, None) for name, value in bound.items() if not isinstance(value, tuple | dict)
    )


def _signature(line):
    arguments = ast.parse(f"def f{line[line.index('(') :]}: ...").body[0].args
    positional = [(one, Parameter.POSITIONAL_ONLY) for one in arguments.posonlyargs]
    positional += [(one, Parameter.POSITIONAL_OR_KEYWORD) for one in arguments.args]
    defaults = [None] * (len(positional) - len(arguments.defaults)) + arguments.defaults
    parameters = [
        *((one, kind, default) for (one, kind), default in zip(positional, defaults, strict=True)),
        (arguments.vararg, Parameter.VAR_POSITIONAL, None),
        *zip(arguments.kwonlyargs, itertools.repeat(Parameter.KEYWORD_ONLY), arguments.kw_defaults),
        (arguments.kwarg, Parameter.VAR_KEYWORD, None),
    ]
    return inspect.Signature(
        Parameter(one.arg, kind, default=default or Parameter.empty)
        for one, kind, default in parameters
        if one
    )
