"""Tells whether two trees have the same test.

A test's digest covers the code of the test and of all that it uses: functions, classes, constants and
fixtures, also those of other modules of its tree. Comments, layout and unused code do not count.
"""

from __future__ import annotations

import ast
import functools
import hashlib
from collections import defaultdict
from pathlib import Path

#: The folders of a tree in which an import finds a module, as in `python/pyproject.toml`.
IMPORT_PATH = (".", "examples", "examples/recipes")
#: Stands for the statements that act on each test of their module, such as `pytestmark`.
ALWAYS = "*"
#: Stands for all statements of a module.
WHOLE = "**"
_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


def digests(tree: Path) -> dict[str, str]:
    """The digest of each test of a folder like `python`, by the name `MODULE::TEST`."""
    suite = _Suite(tree)
    return {
        f"{path.stem}::{name}": suite.digest(path, name)
        for path in [*tree.glob("tests/test_*.py"), *tree.glob("examples/test_*.py")]
        for name in suite.statements(path)
        if name.lower().startswith("test")
    }


def _is_docstring(statement: ast.stmt) -> bool:
    return isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)


def _acts_on_each_test(statement: ast.stmt, name: str) -> bool:
    decorators = getattr(statement, "decorator_list", ())
    return name.startswith("pytest") or any("autouse" in ast.unparse(one) for one in decorators)


def _bindings(statement: ast.stmt) -> list[tuple[str, ast.stmt]]:
    """The names that a statement at the top of a module defines, each with its part of the statement."""
    if isinstance(statement, ast.Import):
        return [(one.asname or one.name.split(".")[0], ast.Import([one])) for one in statement.names]
    if isinstance(statement, ast.ImportFrom):
        module, level = statement.module, statement.level
        return [
            (one.asname or one.name, ast.ImportFrom(module, [one], level)) for one in statement.names
        ]
    if isinstance(statement, ast.Pass) or _is_docstring(statement):
        return []
    if isinstance(statement, _DEFINITIONS):
        statement.body = [one for one in statement.body if not _is_docstring(one)]
        names = [statement.name]
    else:
        stored = (node for node in ast.walk(statement) if isinstance(node, ast.Name))
        names = [node.id for node in stored if isinstance(node.ctx, ast.Store)]
    is_plain = isinstance(statement, (*_DEFINITIONS, ast.Assign, ast.AnnAssign))
    if not (names and is_plain) or any(_acts_on_each_test(statement, name) for name in names):
        names.append(ALWAYS)
    return [(name, statement) for name in names]


class _Suite:
    """The modules of a tree. A *use* is the path of a module with a name in this module."""

    def __init__(self, tree: Path) -> None:
        self._tree = tree
        self.statements = functools.cache(self._statements)
        self._examine = functools.cache(self._code_and_uses)
        files = sorted(path for path in tree.glob("examples/**/*.*") if path.suffix != ".pyc")
        contents = (path.read_bytes() for path in files if path.is_file())
        self._examples = hashlib.sha256(b"\0".join(contents)).hexdigest()

    def digest(self, path: Path, test: str) -> str:
        seen, pending, parts = set(), [(path, test)], set()
        conftest = path.with_name("conftest.py")
        while pending:
            module, name = use = pending.pop()
            if use in seen:
                continue
            seen.add(use)
            code, uses = self._examine(module, name)
            parts.update(code)
            pending += [*uses, (module, ALWAYS)]
            # pytest looks for a fixture in the module of the test, and then in conftest.py.
            if module == path:
                pending.append((conftest, name))
            elif module == conftest:
                pending.append((path, name))
        return hashlib.sha256("\n".join(sorted(parts)).encode()).hexdigest()

    def _statements(self, path: Path) -> dict[str, list[ast.stmt]]:
        found = defaultdict(list)
        for statement in ast.parse(path.read_text() if path.exists() else "").body:
            for name, part in _bindings(statement):
                found[name].append(part)
        return dict(found)

    def _code_and_uses(self, path: Path, name: str) -> tuple[list[str], list[tuple[Path, str]]]:
        if name == WHOLE:
            return [], [(path, other) for other in self.statements(path)]
        statements = self.statements(path).get(name, [])
        # A later import replaces a definition: the suite of a release gets its `Responder` in this way.
        if name != ALWAYS and statements and isinstance(statements[-1], ast.ImportFrom):
            statements = statements[-1:]
        code = [f"{path.name} {ast.dump(statement)}" for statement in statements]
        # A test can start an example as a program.
        if any("'examples" in text for text in code):
            code.append(self._examples)
        nodes = (node for statement in statements for node in ast.walk(statement))
        return code, list({use for node in nodes for use in self._uses(path, node)})

    def _uses(self, path: Path, node: ast.AST) -> list[tuple[Path, str]]:
        if isinstance(node, ast.Name):
            is_own_source = node.id == "__file__" and path.name.startswith("test_")
            return [(path, WHOLE if is_own_source else node.id)]
        if isinstance(node, ast.arg):
            return [(path, node.arg)]
        if isinstance(node, ast.Import):
            return [(file, WHOLE) for one in node.names for file in self._files(one.name)]
        if isinstance(node, ast.ImportFrom):
            modules = [file for one in node.names for file in self._files(f"{node.module}.{one.name}")]
            names = [(file, one.name) for one in node.names for file in self._files(node.module or "")]
            return [*names, *((file, WHOLE) for file in modules)]
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            # A text can name a fixture, or be a program that imports a module of the tests.
            words = node.value.split()
            files = [file for word in words if word.startswith("tests.") for file in self._files(word)]
            return [(path, node.value), *((file, WHOLE) for file in files)]
        return []

    def _files(self, module: str) -> list[Path]:
        """The file of a module of the tests or the examples. The client is the same for all trees."""
        if module.split(".")[0] in ("aft", "aft_cloudburst"):
            return []
        paths = (self._tree / folder / f"{module.replace('.', '/')}.py" for folder in IMPORT_PATH)
        return [path for path in paths if path.exists()]
