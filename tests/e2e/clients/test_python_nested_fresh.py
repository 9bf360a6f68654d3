"""A nested run that asks for fresh reads gets them, also inside a fresh transaction."""

import aft

from test_python_fresh import nodes  # noqa: F401


def test_a_nested_fresh_run_sees_a_commit_after_the_outer_beginning(nodes):  # noqa: F811
    with aft.Client(nodes[0]) as other, aft.Client(nodes[1]) as client:
        client.put("stock", b"old")
        with client.transaction(fresh=True) as txn:
            txn.get("first")
            other.put("stock", b"new", expected=b"old")
            assert client.run(lambda txn: txn.get("stock"), fresh=True).value == b"new"
