"""Which files a release has, and how its modules run."""

import io
import sys
import zipfile

import pytest

import aft_cloudburst
from aft_cloudburst._code import source

from .cloudburst_releases import OLD_PYTHON, Project, needs_old_python, on_each_python

RUN = "def run(store): return 1"
DEPLOY = "import {0}; release({{'run': {0}.run}}{1})"


def files_of(project):
    archive = project.release().source
    return zipfile.ZipFile(io.BytesIO(archive)).namelist() if archive else []


def test_a_release_has_the_package_and_the_modules_beside_it(tmp_path):
    project = Project(tmp_path)
    wanted = [
        "beside/__init__.py",
        "helper.py",
        "shop/__init__.py",
        "shop/loose/late.py",
        "shop/orders.py",
    ]
    unwanted = [
        *("shop/prices.json", "shop/.hidden/a.py", "shop/not-a-name/a.py", "shop/env/pyvenv.cfg"),
        *("shop/env/a.py", ".env", ".secret.py", "data/a.py", "cloudburst/__init__.py", "__main__.py"),
        *("fast/__init__.py", "fast/core.cpython-311-x86_64-linux-gnu.so"),
    ]
    for path in wanted + unwanted:
        project.write(path, RUN)
    (project.home / "shop/loose/loop").symlink_to(project.home / "shop")
    (project.home / "broken.py").symlink_to(project.home / "nothing")
    project.client(DEPLOY.format("shop.orders", ""))
    assert files_of(project) == wanted


def test_an_installed_package_comes_without_the_other_libraries(tmp_path):
    project = Project(tmp_path)
    for path in ("shop/__init__.py", "library.py", "acme/shop/__init__.py", "acme/library/__init__.py"):
        project.install(path, RUN)
    project.client(DEPLOY.format("shop", ""))
    assert files_of(project) == ["shop/__init__.py"]
    project.client(DEPLOY.format("acme.shop", ""))
    assert files_of(project) == ["acme/shop/__init__.py"]
    project.install("acme/shop/__init__.py", "raise ImportError('the installed copy')")
    assert project.executor("import acme.library; print(run())") == "1"


def test_a_compiled_package_and_the_standard_library_stay_names(tmp_path):
    project = Project(tmp_path)
    project.install("fast/__init__.py", RUN)
    project.install("fast/core.abi3.so")
    project.client(
        "import fast, json, operator; release({'run': fast.run, 'a': json.dumps, 'b': operator.not_})"
    )
    assert files_of(project) == []
    assert project.executor("print(run(), b())") == "1 False"
    assert "cannot include the module fast" in project.client(
        DEPLOY.format("fast", ", [fast]"), fails=True
    )


@on_each_python
def test_each_kind_of_function_is_found_again_and_uses_the_globals_of_its_module(tmp_path, python):
    project = Project(tmp_path, python)
    project.install("library.py", "def bare(function): return lambda *given: function(*given)")
    shop = """
        import functools, threading, library
        from os import environ
        lock = threading.Lock()
        STAGE = environ["STAGE"]

        def plain(store, word=""):
            with lock:
                from late import NAME
                return STAGE + NAME + word

        @library.bare
        def decorated(store): return plain(store)

        @functools.lru_cache(None)
        def cached(store): return plain(store)

        class Service:
            def __init__(self): self.lock = threading.Lock()
            def run(self, store): return plain(store)
            __call__ = run

        service = Service()
        anonymous = lambda store: plain(store)

        def make(word):
            def closure(store, again=True):
                return closure(store, False) if again else STAGE + "!" + word
            return closure
    """
    project.write("shop.py", shop)
    project.write("late.py", "NAME = '!'")
    kinds = "shop.plain, shop.decorated, shop.cached, shop.service, shop.service.run, shop.anonymous"
    kinds += ", functools.partial(shop.plain, word=''), shop.make('')"
    for kind in kinds.split(", ")[1], "shop.service.run":
        project.client(f"import shop; release({{'run': {kind}}})", STAGE="laptop")
        assert files_of(project) == ["late.py", "shop.py"]
    project.client(f"import functools, shop; release(dict(zip('abcdefgh', [{kinds}])))", STAGE="laptop")
    assert b"laptop" not in (project.files / "release").read_bytes()
    calling = "print({function() for function in (a, b, c, d, e, f, g, h)})"
    assert project.executor(calling, STAGE="production") == "{'production!'}"


@on_each_python
def test_include_adds_files_directories_and_modules(tmp_path, python):
    project = Project(tmp_path, python)
    project.write(
        "shop/__init__.py", "import pkgutil\ndef run(store): return pkgutil.get_data('shop', 'fee.txt')"
    )
    project.write("shop/fee.txt", "7")
    project.write("templates/mail/a.html")
    project.write("templates/.hidden")
    project.install("library/__init__.py")
    project.client(
        "import library; "
        + DEPLOY.format("shop", ", ['shop/fee.txt', pathlib.Path('templates'), library]")
    )
    assert files_of(project) == [
        "library/__init__.py",
        "shop/__init__.py",
        "shop/fee.txt",
        "templates/mail/a.html",
    ]
    assert project.executor("print(run())") == "b'7'"
    assert "absent.txt" in project.client(DEPLOY.format("shop", ", ['absent.txt']"), fails=True)
    assert "must be a list" in project.client(DEPLOY.format("shop", ", 'templates'"), fails=True)


def test_a_module_that_is_registered_with_cloudpickle_is_included(tmp_path):
    project = Project(tmp_path)
    project.install("pricing.py", "def fee(): return 1")
    program = "import pricing; cloudpickle.register_pickle_by_value(pricing); from pricing import fee\n"
    project.client(
        program + "release({'run': lambda store: fee is __import__('pricing').fee is pricing.fee})"
    )
    assert files_of(project) == ["pricing.py"]
    assert project.executor("print(run())") == "True"


@on_each_python
def test_zipped_modules_namespace_packages_and_a_main_module_of_a_package(tmp_path, python):
    project = Project(tmp_path, python)
    with zipfile.ZipFile(tmp_path / "app.zip", "w") as archive:
        archive.writestr("zipped/__init__.py", RUN)
    project.client(f"sys.path.append({str(tmp_path / 'app.zip')!r}); " + DEPLOY.format("zipped", ""))
    assert files_of(project) == ["zipped/__init__.py"]
    project.write("space/orders.py", RUN)
    project.client(DEPLOY.format("space.orders", ""))
    assert files_of(project) == ["space/orders.py"]
    project.write("shop/__init__.py", "FEE = 3")
    program = (
        "def run(store):\n    from . import FEE\n    return FEE\nif __package__: release({'run': run})"
    )
    project.script(program, "shop/main.py")
    project.run(["-m", "shop.main"], project.home)
    assert files_of(project) == ["shop/__init__.py", "shop/main.py"]
    assert project.executor("print(run())") == "3"


def test_a_module_of_the_release_replaces_one_that_the_worker_has_imported(tmp_path):
    project = Project(tmp_path)
    project.write("shop.py", "def run(store):\n    import colorsys\n    return colorsys.OWN")
    project.write("colorsys.py", "OWN = True")
    project.install("sitecustomize.py", "import os\nif os.environ.get('WORKER'): import colorsys")
    project.client(DEPLOY.format("shop", ""))
    assert project.executor("print(run())", WORKER="1") == "True"


def test_a_traceback_has_the_files_and_lines_of_modules_and_of_the_script(tmp_path):
    project = Project(tmp_path)
    project.write("shop/__init__.py", "def total(order):\n    return order['amount']")
    project.script("import shop\ndef run(store):\n    return shop.total({})\nrelease({'run': run})")
    printed = project.executor(
        "import traceback\ntry: run()\nexcept KeyError: print(source.shorten(traceback.format_exc()))"
    )
    assert 'File "main.py", line' in printed
    assert "return shop.total({})" in printed
    assert "File \"shop/__init__.py\", line 2, in total\n    return order['amount']" in printed


@needs_old_python
def test_modules_give_the_same_release_on_each_python_and_run_on_each(tmp_path):
    releases = []
    for python in sys.executable, OLD_PYTHON:
        project = Project(tmp_path / str(len(releases)), python)
        project.write("shop.py", RUN + "\nclass Greeter: pass")
        project.client(
            "import shop; release({'run': shop.run, 'greet': (shop.Greeter, ({'a', 'b'}, 1))})"
        )
        releases.append(project.release())
    assert releases[0].source == releases[1].source
    assert releases[0].digest == releases[1].digest
    assert project.executor("print(run())", python=sys.executable) == "1"


def test_each_change_gives_another_digest(tmp_path):
    project = Project(tmp_path)
    project.write("shop.py", RUN)
    program = """
        import shop
        from aft_cloudburst import Dag
        def digest(name="a", function="f", **options):
            dag = Dag({function: shop.run, "g": shop.run}, **options)
            return make_release("app", {name: dag}, ()).digest
        digests = [digest(), digest("b"), digest(function="h"), digest(connections=[("f", "g")])]
        digests += [digest(gpu_functions=["f"]), digest(batching_functions=["f"])]
        digests += [digest(invalid_results={"f": results}) for results in ([], [None], ["a"], [b"a"])]
        digests += [digest(isolation="read-atomic"), digest(isolation="serializable")]
        pathlib.Path("helper.py").touch()
        print(len({*digests, digest()}) - len(digests))
    """
    assert project.client(program) == "1"


def test_a_large_release_is_refused_with_its_largest_parts(tmp_path):
    project = Project(tmp_path)
    project.write("shop.py", RUN)
    with project.write("model.bin").open("wb") as sparse:
        sparse.truncate(1 << 40)
    error = project.client(DEPLOY.format("shop", ", ['model.bin']"), fails=True)
    assert "the limit is 32 MiB" in error
    assert "are model.bin (1,099,511,627,776 bytes), shop.py" in error
    error = project.client("data = bytes(33 << 20); release({'heavy': lambda store: data})", fails=True)
    assert "are the function 'heavy'" in error


def test_an_archive_writes_only_into_its_directory(tmp_path):
    project = Project(tmp_path)
    (project.files / "archive").write_bytes(
        source.pack({"../outside.py": b"", str(tmp_path / "absolute.py"): b""})
    )
    project.executor("source.install(file('archive').read_bytes(), 'inside')")
    assert all(project.files / "inside" in file.parents for file in tmp_path.rglob("*.py"))


@pytest.mark.parametrize(
    ("functions", "options", "kind", "text"),
    [
        ([len], {}, TypeError, "must be a dict"),
        ({}, {}, ValueError, "at least one function"),
        ({"": len}, {}, ValueError, "cannot name"),
        ({"a": dict}, {}, TypeError, "pair of a class"),
        ({"a": (len, [None])}, {}, TypeError, "pair of a class"),
        ({"a": len}, {"connections": ["ab"]}, TypeError, "pair of names"),
        ({"a": len}, {"connections": [("a", "b")]}, ValueError, "names 'b'"),
        ({"a": len}, {"connections": [("a", "a")]}, ValueError, "cycle"),
        ({"a": len, "b": len}, {"connections": [("a", "b")] * 2}, ValueError, "twice"),
        ({"a": len}, {"gpu_functions": "a"}, TypeError, "list of names"),
        ({"a": len}, {"batching_functions": ["b"]}, ValueError, "names 'b'"),
        ({"a": len}, {"invalid_results": {"a": None}}, TypeError, "list of results"),
        ({"a": len}, {"invalid_results": {"b": []}}, ValueError, "names 'b'"),
        ({"a": len}, {"isolation": "strict"}, ValueError, "serializable"),
    ],
)
def test_what_is_no_dag_is_refused_before_anything_is_sent(functions, options, kind, text):
    with pytest.raises(kind, match=text):
        aft_cloudburst.deploy(None, "dag", functions, **options)


def test_other_bad_arguments_are_refused_before_anything_is_sent():
    client = aft_cloudburst.Client(timeout=0.1)
    with pytest.raises(TypeError, match="Dag"):
        aft_cloudburst.deploy_application(client, "app", {"dag": {"a": len}})
    with pytest.raises(ValueError, match="at least one DAG"):
        aft_cloudburst.deploy_application(client, "app", {})
    with pytest.raises(ValueError, match="count from 1"):
        aft_cloudburst.rollback(client, "app", 0)
    with pytest.raises(TypeError, match="number"):
        aft_cloudburst.rollback(client, "app", "1")
