"""The functions of a main script, which have to be pickled."""

import sys

import pytest

from .cloudburst_releases import OLD_PYTHON, Project, needs_old_python, on_each_python


@on_each_python
def test_the_objects_of_imported_modules_are_named_and_not_copied(tmp_path, python):
    project = Project(tmp_path, python)
    project.write("settings.py", "import os\nVALUES = {'stage': os.environ['STAGE']}")
    program = """
        from os import environ as variables
        from random import random, randrange
        from settings import VALUES
        look_up = variables.get

        def run(store):
            return variables["STAGE"], look_up("STAGE"), VALUES["stage"]

        release({"run": run, "first": lambda store: randrange(10**18), "second": lambda store: random()})
    """
    project.script(program, STAGE="laptop")
    assert b"laptop" not in (project.files / "release").read_bytes()
    runs = [project.executor("print(first(), second(), *run())", STAGE="live").split() for _ in range(2)]
    assert runs[0][2:] == ["live"] * 3
    assert not set(runs[0][:2]) & set(runs[1][:2])


@on_each_python
def test_caches_locks_and_decorators_work(tmp_path, python):
    project = Project(tmp_path, python)
    decorators = """
        import functools
        calls = []

        def counted(function):
            @functools.wraps(function)
            def count(*arguments):
                calls.append(1)
                return function(*arguments)
            return count
    """
    project.write("decorators.py", decorators)
    program = """
        import functools, threading, decorators
        lock, other = threading.Lock(), threading.RLock()

        @functools.lru_cache(maxsize=None)
        def fibonacci(number):
            return number if number < 2 else fibonacci(number - 1) + fibonacci(number - 2)

        def is_locked(same=lock):
            return same.locked()

        @decorators.counted
        def run(store):
            with lock, other, other:
                return fibonacci(80), is_locked(), decorators.calls

        fibonacci(3)
        release({"run": run})
    """
    project.script(program)
    assert project.executor("print(*run())") == "23416728348467685 True [1]"


@on_each_python
@pytest.mark.parametrize(
    ("definitions", "name"),
    [
        ("database = sqlite3.connect(':memory:')\ndef helper(): return database", "'database'"),
        ("class helper:\n    pool = [sqlite3.connect(':memory:')]", "'helper.pool'"),
        ("class Unique:\n    def __reduce__(self): return 'helper'\nhelper = Unique()", "'helper'"),
    ],
    ids=["global", "attribute", "singleton"],
)
def test_what_cannot_be_pickled_is_refused_by_its_name(tmp_path, python, definitions, name):
    program = f"import sqlite3\n{definitions}\nrelease({{'run': lambda store: helper()}})"
    error = Project(tmp_path, python).script(program, fails=True)
    assert error.startswith(f"TypeError: cannot deploy the function 'run', because it uses {name}")
    assert "to a module" in error


@on_each_python
def test_the_same_script_keeps_its_digest(tmp_path, python):
    program = """
        COLOURS, FEE, TAX, RATE = {"red", "green", "blue", "black"}, 1, 2, 3

        class Cart:
            def total(self):
                return FEE + TAX + RATE + len(COLOURS)

        class Unused:
            pass

        def run(store, size):
            return size in {"small", "medium", "large"} and Cart().total()

        release({"run": run}, invalid_results={"run": [Cart()]})
    """
    if python != OLD_PYTHON:
        program = "\n        import dataclasses, enum\n        Size = enum.Enum('Size', 'A B')" + program
        program = program.replace("class Cart", "@dataclasses.dataclass\n        class Cart")
    digests = set()
    for seed in "123":
        project = Project(tmp_path / seed, python)
        project.script(program, PYTHONHASHSEED=seed)
        digests.add(project.release().digest)
    assert len(digests) == 1
    assert project.executor("print(run('small'))") == "10"


def test_a_changed_constant_of_a_notebook_gives_another_digest(tmp_path):
    project = Project(tmp_path)
    digests = set()
    for fee in 1, 2:
        project.client(f"FEE = {fee}; release({{'run': lambda store: FEE}})")
        digests.add(project.release().digest)
    assert len(digests) == 2


@needs_old_python
@pytest.mark.parametrize("how", ["release({'run': run})", "register(run, 'code')"])
def test_an_executor_refuses_the_bytecode_of_another_python(tmp_path, how):
    project = Project(tmp_path)
    project.script(f"def run(store): pass\n{how}", python=OLD_PYTHON)
    error = project.executor("registered('code')", fails=True)
    assert (
        "pickled by CPython 3.6, and this executor has CPython {}.{};".format(*sys.version_info) in error
    )


@on_each_python
def test_two_registrations_of_one_script_have_their_own_globals(tmp_path, python):
    project = Project(tmp_path, python)
    project.script("for FEE in 1, 2: register(lambda store: FEE, str(FEE))")
    assert project.executor("first, second = map(registered, '12'); print(first(), second())") == "1 2"


def test_objects_of_each_kind_of_class_pass_between_a_script_and_its_functions(tmp_path):
    program = """
        import abc, collections, dataclasses, enum, typing
        Point = collections.namedtuple("Point", "x y")
        T = typing.TypeVar("T")

        class Row(typing.NamedTuple):
            number: int

        class Shape(abc.ABC):
            def __eq__(self, other):
                return type(other) is type(self)

        class Box(Shape, typing.Generic[T]):
            @property
            def size(self):
                return 1

        @dataclasses.dataclass(frozen=True)
        class Order:
            class State(enum.IntFlag):
                PAID = 1
                SENT = 2
            state: State

        class Slim(Shape):
            __slots__ = ("weight",)
            def __init__(self):
                self.weight = 1

        class Bare:
            __slots__ = ("weight",)
            def __init__(self):
                self.weight = 1
            def __eq__(self, other):
                return type(other) is Bare and other.weight == 1

        class Refusal(Shape, Exception):
            pass

        def values():
            order = Order(Order.State.PAID | Order.State.SENT)
            return [Point(1, 2), Row(3), Box(), order, Slim(), Bare(), Refusal(), Order]

        def is_known(found):
            return found == values() and list(map(type, found)) == list(map(type, values()))

        def run(store):
            store.put("result", values())
            return is_known(store.get("argument")), is_known(store.get("result"))

        if file("result").exists():
            print(is_known(get("result")))
        put("argument", values())
        release({"run": run})
    """
    project = Project(tmp_path)
    project.script(program)
    assert project.executor("print(*run())") == "True True"
    assert project.script(program) == "True"
