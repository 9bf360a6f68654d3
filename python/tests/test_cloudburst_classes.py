"""A class in a value is the class of that name in its reader."""

import pickle
import pickletools

import cloudpickle
import pytest

from aft_cloudburst._code import client, pickles, references

from .cloudburst_releases import OLD_PYTHON, Project, needs_old_python, on_each_python

CART = """
    class Cart:
        class Line:
            pass

        def __init__(self):
            self.line = Cart.Line()

        def total(self):
            return {total}

    def save(store):
        store.put("cart", Cart())

    def check(store, key="cart"):
        cart = store.get(key)
        return type(cart) is Cart, type(cart.line) is Cart.Line, cart.total(), Cart().total()
"""
STATUS = """
    import dataclasses, enum

    class Status(enum.Enum):
        OPEN = 1
        PAID = 2

    @dataclasses.dataclass
    class Order:
        status: Status = Status.OPEN

    def pay(store):
        store.put("order", Order(Status.PAID))

    def is_paid(store):
        order = store.get("order")
        return order == Order(Status.PAID) and dataclasses.asdict(order)["status"] is Status.PAID
"""


def in_script(text, line):
    return f"{text}\n    {line}\n"


@on_each_python
def test_a_stored_object_of_a_module_gets_the_corrected_method(tmp_path, python):
    project = Project(tmp_path, python)
    for total, program in (150, "save()"), (105, "print(check())"):
        project.write("shop.py", CART.format(total=total))
        project.client("import shop; release({'save': shop.save, 'check': shop.check})")
        printed = project.executor(program)
    assert printed == "(True, True, 105, 105)"
    assert len((project.files / "cart").read_bytes()) < 100
    assert project.client("import shop; print(type(get('cart')) is shop.Cart)") == "True"


@on_each_python
def test_a_stored_object_of_a_script_gets_the_corrected_method(tmp_path, python):
    project = Project(tmp_path, python)
    for total, program in (150, "save()"), (105, "print(check())"):
        project.script(in_script(CART.format(total=total), "release({'save': save, 'check': check})"))
        printed = project.executor(program)
    assert printed == "(True, True, 105, 105)"
    assert b"CodeType" not in (project.files / "cart").read_bytes()
    # A client without the adapter reads it, too.
    reading = "import pickle; print(type(pickle.loads(file('cart').read_bytes()).line) is Cart.Line)"
    assert project.script(in_script(CART.format(total=1), reading)) == "True"


@on_each_python
@pytest.mark.parametrize("how", ["release({'check': check})", "register(check, 'code')"])
def test_a_copy_resolves_to_the_class_of_the_function_and_leaves_it_unchanged(tmp_path, python, how):
    project = Project(tmp_path, python)
    project.script(in_script(CART.format(total=150), "put('cart', Cart())"))
    project.script(in_script(CART.format(total=105), how))
    function = "check" if how.startswith("release") else "registered('code')"
    assert project.executor(f"print({function}())") == "(True, True, 105, 105)"
    assert project.script(in_script(CART.format(total=7), "print(get('cart').total())")) == "7"


def test_enums_and_dataclasses_of_a_script_stay_equal(tmp_path):
    project = Project(tmp_path)
    deploying = in_script(STATUS, "release({'pay': pay, 'is_paid': is_paid})")
    project.script(deploying)
    project.executor("pay()")
    project.script(deploying)
    assert project.executor("print(is_paid())") == "True"
    assert project.script(in_script(STATUS, "print(get('order') == Order(Status.PAID))")) == "True"
    project.script(in_script(STATUS, "put('order', Order(Status.PAID))"))
    assert project.executor("print(is_paid())") == "True"


def test_copies_and_names_of_a_module_are_read_by_old_and_new_versions(tmp_path):
    project = Project(tmp_path)
    project.write("shop.py", STATUS)
    by_value = "import shop; cloudpickle.register_pickle_by_value(shop); "
    project.client(by_value + "register(shop.pay, 'pay'); register(shop.is_paid, 'is_paid')")
    project.executor("registered('pay')()")
    assert b"CodeType" in (project.files / "order").read_bytes()
    project.client(by_value + "release({'pay': shop.pay, 'is_paid': shop.is_paid})")
    assert project.executor("print(is_paid()); pay()") == "True"
    (project.files / "release").unlink()
    assert project.executor("print(registered('is_paid')())") == "True"


def test_two_functions_never_share_a_class(tmp_path):
    project = Project(tmp_path)
    registering = """
    register(save, "save"); register(check, "old")
    Cart.total = lambda self: 105
    register(check, "new"); register(lambda store: type(store.get("cart")), "other")
    """
    project.script(CART.format(total=150) + registering)
    program = """
        save, old, new, other = map(registered, ["save", "old", "new", "other"])
        save()
        print(new()[2:], old()[2:], other() is save.target.__globals__["Cart"], other() is other())
    """
    assert project.executor(program) == "(105, 105) (150, 150) False True"


def test_a_registered_function_keeps_the_tracking_id_by_which_a_client_knows_its_class(tmp_path):
    project = Project(tmp_path)
    program = """
    from aft_cloudburst._code import loading, pickles
    register(lambda: Cart(), "code")
    function, classes = loading.load(file("code").read_bytes())
    print(type(function()) is Cart, type(cloudpickle.loads(pickles.dumps(function(), classes))) is Cart)
    """
    assert project.script(CART.format(total=1) + program) == "False True"


@on_each_python
def test_a_function_reads_an_object_whose_class_it_does_not_mention(tmp_path, python):
    project = Project(tmp_path, python)
    project.write("../elsewhere/absent.py")
    program = """
    import socket
    sys.path.append("../elsewhere")
    import absent
    class Unpicklable:
        listener = socket.socket()
    class Unloadable:
        library = absent
    class Settings:
        token = os.environ["TOKEN"]
    release({"save": save, "total": lambda store: store.get("cart").total()})
    """
    project.script(CART.format(total=5) + program, TOKEN="a made-up secret")
    assert project.executor("save(); print(total()); total.put('again', total.get('cart'))") == "5"
    assert (project.files / "again").read_bytes() == (project.files / "cart").read_bytes()
    assert b"made-up" not in (project.files / "release").read_bytes()


@on_each_python
@pytest.mark.parametrize("module", ["shop", "__main__"])
def test_a_reader_without_the_class_gets_an_error_that_names_it(tmp_path, python, module):
    project = Project(tmp_path, python)
    shop = project.write("shop.py", CART.format(total=1))
    source = CART.format(total=1) if module == "__main__" else "\n    from shop import save"
    project.script(in_script(source, "release({'save': save})"))
    project.executor("save()")
    shop.unlink()
    assert f"{module}.Cart" in project.client("get('cart')", fails=True)
    project.client("release({'read': lambda store: store.get('cart')})")
    assert f"{module}.Cart" in project.executor("read()", fails=True)


@on_each_python
def test_a_reader_without_the_class_uses_the_copy(tmp_path, python):
    project = Project(tmp_path, python)
    project.script(in_script(CART.format(total=3), "put('cart', Cart()); put('fee', lambda: 4)"))
    project.client("release({'read': lambda store: store.get('cart').total() + store.get('fee')()})")
    assert project.executor("print(read())") == "7"
    assert project.client("print(get('cart').total())") == "3"


def test_a_dropped_copy_needs_none_of_the_modules_of_its_methods(tmp_path):
    project = Project(tmp_path)
    old = project.write("old.py", "def fee(): return 1")
    methods = "\n    import old\n    from old import fee" + CART.format(total="old.fee() + fee()")
    project.script(in_script(methods, "put('cart', Cart())"))
    old.unlink()
    project.script(in_script(CART.format(total=9), "release({'check': check})"))
    assert project.executor("print(check())") == "(True, True, 9, 9)"


@needs_old_python
def test_a_copy_from_the_oldest_python_resolves_in_the_newest_one(tmp_path):
    project = Project(tmp_path)
    project.script(in_script(CART.format(total=150), "put('cart', Cart())"), python=OLD_PYTHON)
    project.script(in_script(CART.format(total=105), "release({'check': check})"))
    assert project.executor("print(check())") == "(True, True, 105, 105)"


@on_each_python
def test_a_client_and_a_function_add_the_same_member_to_a_set(tmp_path, python):
    project = Project(tmp_path, python)
    project.write("shop.py", "import enum\nclass Status(enum.Enum):\n    PAID = 2\ndef run(store): pass")
    members = "[shop.Status.PAID, 1, None, (1.5, 'a'), frozenset([2])]"
    added = project.client(
        f"import shop; release({{'run': shop.run}}); print(*map(cloudpickle.dumps, {members}))"
    )
    adding = f"import shop; print(*(pickles.dumps_member(member, run.classes) for member in {members}))"
    assert project.executor(adding) == added


def test_a_reference_has_the_name_of_cloudbursts_class():
    pickled = pickles.dumps([references.CloudburstReference("key", True)], None)
    assert "cloudburst.shared.reference" in [argument for _, argument, _ in pickletools.genops(pickled)]
    assert references.may_have_references(pickled)
    (reference,) = pickles.loads(pickled, None)
    assert (type(reference), reference.key) == (references.CloudburstReference, "key")


@pytest.mark.parametrize("body", [b"", b"plain bytes", b"\x80\x04 not a pickle", b"cno\nsuch\n"])
def test_a_client_gets_its_own_bytes_back(body):
    assert client.load(body) == body


@pytest.mark.parametrize("protocol", range(pickle.HIGHEST_PROTOCOL + 1))
def test_values_of_each_protocol_load(protocol):
    value = {"a": [1, 2.5, b"\x93", {3}], "b": complex(1, 2), "c": type(None)}
    assert pickles.loads(cloudpickle.dumps(value, protocol), None) == value


def test_an_object_with_slots_that_a_copy_of_its_class_has_stored_is_read_by_the_original(tmp_path):
    project = Project(tmp_path)
    project.write(
        "shop.py", "class Slim:\n    __slots__ = ['size']\ndef read(store): return store.get('a').size"
    )
    project.client("import shop; cloudpickle.register_pickle_by_value(shop); put('class', shop.Slim)")
    project.client(
        "slim = cloudpickle.loads(file('class').read_bytes())(); slim.size = 3; put('a', slim)"
    )
    project.client("import shop; release({'read': shop.read})")
    assert project.executor("print(read())") == "3"
