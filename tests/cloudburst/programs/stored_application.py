"""Checks and continues the stored application of 0.9.0, whose folder must be in `PYTHONPATH`."""

import dataclasses
import enum
import importlib
import os
import sys
import time
import uuid
from pathlib import Path

import aft_cloudburst
import expected
import orders
from cloudburst.client.client import CloudburstConnection
from cloudburst.shared.reference import CloudburstReference

SCHEDULER = os.environ["CLOUDBURST_SCHEDULER"]
PATIENCE_S = 120
connection = CloudburstConnection(SCHEDULER, SCHEDULER)


@dataclasses.dataclass
class Parcel:
    items: set
    grams: int


def assert_equal(found: object, wanted: object) -> None:
    assert found == wanted, f"found {found!r:.500}, and not {wanted!r:.500}"


def described(value: object) -> object:
    kind = type(value)
    if isinstance(value, enum.Enum):
        return kind.__module__, kind.__name__, value.name
    if kind.__module__ == "builtins":
        return value
    return kind.__module__, kind.__name__, {name: described(part) for name, part in vars(value).items()}


def call(dag: str, arguments: dict, client_id: str = "") -> object:
    future = connection.call_dag(dag, arguments, client_id=client_id, output_key=uuid.uuid4().hex)
    return future.get(timeout=PATIENCE_S)


def read(cloudburst, keys: list) -> dict:
    return {key: cloudburst.get(key) for key in keys}


def check_contents() -> None:
    for key, value in expected.VALUES.items():
        assert_equal(connection.get_object(key), value)
    for key, members in expected.SETS.items():
        assert_equal(sorted(connection.get_object(key)), members)
    for key, description in expected.OBJECTS.items():
        assert_equal(described(connection.get_object(key)), description)
    assert_equal(connection.get_object("invoice/1").total(), 31)
    futures = connection.get_object("futures")
    for name, result in expected.FUTURES.items():
        assert_equal(connection.get_object(futures[name]), result)
    assert "no price" in connection.get_object(futures[expected.FAILED])[0]


def check_contents_in_a_function() -> None:
    """On Anna, functions read the commits, whereas clients read their copies."""
    assert_equal(call("read", {"read": [list(expected.VALUES)]}), expected.VALUES)
    assert_equal(call("read", {"read": [expected.DELETED]}), dict.fromkeys(expected.DELETED))
    sets = call("read", {"read": [list(expected.SETS)]})
    assert_equal({key: sorted(members) for key, members in sets.items()}, expected.SETS)


def repeat_calls() -> None:
    for client_id, (dag, arguments, result) in expected.CALLS.items():
        assert_equal(call(dag, arguments, client_id), result)
    parcel = Parcel({"desk", "lamp"}, 9000)
    assert_equal(call("weigh", {"weigh": [parcel]}, "parcel 1"), expected.WEIGHT)
    assert "has taken effect" in call("copying", {"copy": [expected.COPIED_BYTES]}, "copy 1")[0]
    assert "other arguments" in call("pay", {"charge": [1, "ann", 31]}, "order 1")[0]


def is_refused(dag: str) -> bool:
    try:
        connection.call_dag(dag, {})
    except RuntimeError:
        return True
    return False


def check_that_no_order_is_charged_again() -> None:
    """Versions 1 and 2 have stored one order each, with their own copies of the classes."""
    assert_equal(call("pay", {"charge": [1, "ann", 30]}), "booked 0")
    assert_equal(call("pay", {"charge": [2, "bob", 20]}), "booked 0")


def run_stored_code() -> None:
    check_that_no_order_is_charged_again()
    assert_equal(call("pay", {"charge": [4, "joe", 10]}, expected.FAILED), "booked 12")
    assert_equal(connection.get_object("revenue"), expected.VALUES["revenue"] + 12)
    assert_equal(call("greeting", {"greet": ["ann"]}), "hello ann")
    future = CloudburstReference(connection.get_object("futures")["double"], True)
    assert_equal(call("doubling", {"double": [future]}), 84)
    assert is_refused("retired")


def change_the_application() -> None:
    Path("source").mkdir()
    Path("source/orders.py").write_text(Path(orders.__file__).read_text().replace("FEE = 2", "FEE = 3"))
    sys.path.insert(0, os.path.abspath("source"))
    importlib.reload(orders)
    assert_equal(aft_cloudburst.deploy(connection, "pay", *orders.PAY), expected.VERSIONS["pay"] + 1)
    assert_equal(call("pay", {"charge": [5, "kim", 10]}), "booked 13")
    check_that_no_order_is_charged_again()
    assert_equal(connection.get_object("order/1"), orders.Order("ann", 30, orders.Status.PAID))
    customers = [*expected.SETS["customers"], "joe", "kim"]
    deadline = time.monotonic() + PATIENCE_S
    while sorted(connection.get_object("customers")) != customers:
        assert time.monotonic() < deadline, connection.get_object("customers")
        time.sleep(0.05)


def roll_back() -> None:
    assert_equal(aft_cloudburst.rollback(connection, "pay"), 2)
    assert_equal(call("pay", {"charge": [6, "lee", 10]}), "booked 12")
    assert_equal(aft_cloudburst.rollback(connection, "pay", 1), 1)
    assert_equal(call("pay", {"charge": [7, "max", 10]}), "booked 11")
    check_that_no_order_is_charged_again()
    # This order only names its classes, and the oldest version has them as copies.
    assert_equal(call("pay", {"charge": [5, "kim", 10]}), "booked 0")
    listed = aft_cloudburst.versions(connection, "pay")
    assert_equal(
        [(row["version"], row["is_current"]) for row in listed], [(1, True), (2, False), (3, False)]
    )


check_contents()
# In 0.9.0, a registered DAG has ended with its scheduler, but its functions have stayed.
for name, functions in expected.REGISTERED.items():
    assert connection.register_dag(name, functions, [])[0]
aft_cloudburst.deploy(connection, "read", {"read": read})
repeat_calls()
# No repeated call has changed anything.
check_contents_in_a_function()
check_contents()
run_stored_code()
change_the_application()
roll_back()
