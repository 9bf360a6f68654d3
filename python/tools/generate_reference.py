#!/usr/bin/env python3
"""Writes docs/python-api.md from the signatures and docstrings of the public names.

An argument names another file for the result; tests/test_generated.py uses it to compare the pages. The
program reads the source text, so the page is the same with every version of Python.
"""

from __future__ import annotations

import ast
import functools
import inspect
import sys
from collections.abc import Iterator
from pathlib import Path

PYTHON = Path(__file__).parents[1]

HEAD = """# Python API

<!-- Generated from the docstrings. After a change: python/tools/generate_reference.py -->

[python/README.md](../python/README.md) introduces the client. `V` is the type of the codec's values, by
default `bytes`. `Value` is `bytes`, `bytearray` or `memoryview`. Durations are in seconds.

`aft.aio` has `AsyncClient`, `AsyncTransaction`, `AsyncLock`, `AsyncTransactional`, `transactional`,
`default_client` and `start`. The classes have the methods below, with `await`, `async with` or
`async for` for calls that reach the sidecar. `AsyncClient` has `aclose` in place of `close`, and lacks
`function`. Of the operators, `AsyncTransaction` has only `await txn[key]`."""

MODULES: dict[str, list[str] | None] = {
    "aft": None,
    "aft.aio": ["AsyncMap"],
    "aft.dag": None,
    "aft.testing": None,
}
"""The modules of the page, with their names. ``None`` stands for all public names."""

FIRST = ("Client", "Transaction", "transactional", "Transactional", "use", "Map", "Result")
"""The names that most readers look for."""

OPERATORS = ("__call__", "__getitem__", "__setitem__", "__delitem__", "__contains__")
LINE_LENGTH = 100

Function = ast.FunctionDef | ast.AsyncFunctionDef


@functools.cache
def statements(module: str) -> list[ast.stmt]:
    """Parse a module of the package."""
    path = PYTHON / module.replace(".", "/")
    return ast.parse(
        (path / "__init__.py" if path.is_dir() else path.with_suffix(".py")).read_text()
    ).body


def name_of(node: ast.stmt) -> str:
    """Give the name that a statement defines; empty if there is none."""
    if isinstance(node, (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)):
        return node.name
    if isinstance(node, ast.Assign):
        return ast.unparse(node.targets[0])
    return ast.unparse(node.target) if isinstance(node, ast.AnnAssign) else ""


def definition(module: str, name: str) -> tuple[str, ast.stmt] | None:
    """Find the module and the statement that define a name. Of overloads, this is the last one."""
    # A package that imports its names lazily shows them to type checkers, below an `if`.
    nested = [inner for node in statements(module) if isinstance(node, ast.If) for inner in node.body]
    for node in reversed([*nested, *statements(module)]):
        if name_of(node) == name:
            return module, node
        if isinstance(node, ast.ImportFrom) and name in (one.name for one in node.names):
            source = node.module or ""
            return definition(source, name) if source.startswith("aft.") else None
    return None


def public_names(module: str) -> list[str]:
    """Read ``__all__`` of a module."""
    found = next(node for node in statements(module) if name_of(node) == "__all__")
    assert isinstance(found, ast.Assign)
    return list(ast.literal_eval(found.value))


def doc_of(node: ast.stmt, body: list[ast.stmt]) -> str:
    """Give a docstring as Markdown. That of a variable follows the variable."""
    if isinstance(node, (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)):
        text = ast.get_docstring(node) or ""
    else:
        after = body[body.index(node) + 1 :][:1]
        value = after[0].value if after and isinstance(after[0], ast.Expr) else None
        text = inspect.cleandoc(str(value.value)) if isinstance(value, ast.Constant) else ""
    parts = text.replace("``", "`").split("\n\n")
    return "\n\n".join(f"```pycon\n{part}\n```" if part.startswith(">>>") else part for part in parts)


def signature(module: str, name: str, function: Function) -> str:
    """Write how a function is called, with a line for each parameter if one line is too long."""
    given = function.args
    positional = [*given.posonlyargs, *given.args]
    defaults: list[ast.expr | None] = [None] * (len(positional) - len(given.defaults))
    shown = functools.partial(_parameter, module)
    parts = list(map(shown, positional, [*defaults, *given.defaults]))
    if given.vararg or given.kwonlyargs:
        parts.append("*" + (ast.unparse(given.vararg) if given.vararg else ""))
    parts += map(shown, given.kwonlyargs, given.kw_defaults)
    parts += [f"**{ast.unparse(given.kwarg)}"] if given.kwarg else []
    parts = [part for part in parts if part not in ("self", "cls")]
    is_generator = any(isinstance(node, ast.Yield) for node in ast.walk(function))
    head = f"await {name}" if isinstance(function, ast.AsyncFunctionDef) and not is_generator else name
    result = f" -> {ast.unparse(function.returns)}" if function.returns else ""
    result = "" if function.name == "__init__" else result
    line = f"{head}({', '.join(parts)}){result}"
    if len(line) > LINE_LENGTH:
        line = f"{head}(\n" + "".join(f"    {part},\n" for part in parts) + f"){result}"
    return f"```text\n{line}\n```"


def _parameter(module: str, parameter: ast.arg, default: ast.expr | None) -> str:
    return ast.unparse(parameter) + (f" = {_constant(module, default)}" if default else "")


def _constant(module: str, default: ast.expr) -> str:
    """Write a default. A named deadline or length becomes its number."""
    text = ast.unparse(default)
    if not text.endswith(("_S", "_CHARS")):
        return text
    homes = (module, "aft.policy", "aft._flows.attempts.hand_over")
    found = next(filter(None, (definition(home, text.rpartition(".")[2]) for home in homes)), None)
    return ast.unparse(found[1].value) if found and isinstance(found[1], ast.Assign) else text


def members(module: str, kind: ast.ClassDef) -> dict[str, tuple[ast.stmt, list[ast.stmt]]]:
    """Collect what a class defines, and what it inherits from classes that are not public."""
    found = {name_of(node): (node, kind.body) for node in kind.body}
    constructor = found.get("__init__", (None,))[0]
    if isinstance(constructor, ast.FunctionDef):
        for node in constructor.body:
            if name_of(node).startswith("self.") and doc_of(node, constructor.body):
                found[name_of(node).removeprefix("self.")] = node, constructor.body
    for base in kind.bases:
        name = ast.unparse(base).partition("[")[0]
        source = None if name in public_names("aft") else definition(module, name)
        if source and isinstance(source[1], ast.ClassDef):
            inherited = members(source[0], source[1])
            found |= {name: member for name, member in inherited.items() if name not in found}
    return found


def of_class(module: str, kind: ast.ClassDef) -> Iterator[str]:
    """Describe the members of a class."""
    bases = [name for name in map(ast.unparse, kind.bases) if name in public_names("aft")]
    if bases:
        yield "A kind of " + " and of ".join(f"`{name}`" for name in bases) + "."
    fields, methods = [], []
    for name, (node, body) in members(module, kind).items():
        doc = doc_of(node, body)
        if not name or (name.startswith("_") and name not in ("__init__", *OPERATORS)):
            continue
        if not isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            is_plain = name_of(node) != name or "enum.auto" in ast.unparse(node)
            shown = name if is_plain else ast.unparse(node)
            fields.append(f"- `{shown}`" + (f": {_one_line(doc)}" if doc else ""))
        elif any(ast.unparse(one).endswith("property") for one in node.decorator_list) and node.returns:
            fields.append(f"- `{name}: {ast.unparse(node.returns)}`: {_one_line(doc)}")
        elif doc and name == "__init__":
            yield from (signature(module, kind.name, node), doc)
        elif doc:
            methods += [f"#### `{kind.name}.{name}`", signature(module, name, node), doc]
    yield from filter(None, ["\n".join(fields), *methods])


def _one_line(text: str) -> str:
    return " ".join(text.split())


def paragraphs() -> Iterator[str]:
    """Write the page."""
    yield HEAD
    for public, names in MODULES.items():
        yield f"## `{public}`"
        every = names or public_names(public)
        for name in dict.fromkeys([*(name for name in FIRST if name in every), *every]):
            found = definition(public, name)
            assert found, f"{public}.{name} is not defined"
            module, node = found
            doc = doc_of(node, statements(module))
            assert doc, f"{public}.{name} has no docstring"
            yield f"### `{public}.{name}`"
            if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
                yield signature(module, name, node)
            elif isinstance(node, ast.AnnAssign) and node.value:
                is_alias = ast.unparse(node.annotation) == "TypeAlias"
                yield f"`{ast.unparse(node.value if is_alias else node.annotation)}`"
            yield doc
            if isinstance(node, ast.ClassDef):
                yield from of_class(module, node)


if __name__ == "__main__":
    out = Path(sys.argv[1]) if len(sys.argv) > 1 else PYTHON.parent / "docs/python-api.md"
    out.write_text("\n\n".join(paragraphs()) + "\n")
