"""DAGs of functions as one transaction. The functions know nothing of tokens.

>>> from aft import dag
>>> from aft.testing import FakeAft
>>> @dag.function
... def store(txn, key, number):
...     txn.put(key, b"%d" % number)
...     return number
>>> def plan():
...     left, right = dag.call(store, "left", 1), dag.call(store, "right", 2)
...     return dag.call(store, "sum", sum(dag.gather(left, right)))
>>> fake = FakeAft()
>>> dag.run(plan, client=fake.client()).value
3
>>> fake.values
{'left': b'1', 'right': b'2', 'sum': b'3'}

The modules `aft.dag.ray`, `aft.dag.dask`, `aft.dag.celery` and `aft.dag.http` run the functions on other
machines. ``python -m aft.dag.worker`` is a small server for functions.
"""

from aft.dag._branches import Branch
from aft.dag._plans import call, gather, run
from aft.dag._platforms import Handler, Invoker, Local, Platform, Processes
from aft.dag._tasks import FunctionFailed, FunctionLost, Reply, Task, UnjoinedBranch, function

__all__ = [
    "Branch",
    "FunctionFailed",
    "FunctionLost",
    "Handler",
    "Invoker",
    "Local",
    "Platform",
    "Processes",
    "Reply",
    "Task",
    "UnjoinedBranch",
    "call",
    "function",
    "gather",
    "run",
]
