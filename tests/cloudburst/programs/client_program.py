"""A program of a Cloudburst user. Needs a real Cloudburst. Its argument is the scheduler's address."""

import sys

import numpy
from aft_cloudburst import repair_serializer

repair_serializer()

from cloudburst.client.client import CloudburstConnection  # noqa: E402
from cloudburst.shared.reference import CloudburstReference  # noqa: E402


def withdraw(library, amount):
    library.put("alice", library.get("alice") - amount)
    return amount


def deposit(library, amount):
    if amount > 50:
        raise ValueError("too much")
    library.put("bob", library.get("bob") + amount)
    return [library.get("alice"), library.get("bob")]


connection = CloudburstConnection(sys.argv[1], sys.argv[1], tid=50)
connection.put_object("alice", 100)
connection.put_object("bob", 0)
connection.put_object("array", numpy.arange(4))
connection.register(withdraw, "withdraw")
connection.register(deposit, "deposit")
double = connection.register(lambda _, array: 2 * array, "double")
assert connection.register_dag("pay", ["withdraw", "deposit"], [("withdraw", "deposit")])[0]

for _ in range(3):
    print(connection.call_dag("pay", {"withdraw": [10]}, client_id="order 1").get())
print(connection.call_dag("pay", {"withdraw": [60]}).get()[0])
print(connection.call_dag("pay", {"withdraw": [5]}).get())
connection.put_object("alice", 7)
print(connection.call_dag("pay", {"withdraw": [5]}).get())
print(double(CloudburstReference("array", True)).get().tolist())
