"""Uses aborts and replays after a commit. The argument is the sidecar's address."""

import sys

import aft
from aft import dag


def reserve(client, order):
    with client.step(id=order, name="reserve") as first:
        first.put(f"{order}/state", b"reserved")
    return first.token


def abort_after_a_commit(client):
    token = reserve(client, "paid order")
    try:
        with client.step(token, name="cancel") as straggler:
            with client.step(id="paid order", name="reserve") as failing:
                failing.abort()
            client.finish(reserve(client, "paid order"), lambda _: "shipped")
            straggler.abort()
    except aft.AlreadyCommitted:
        assert client.get("paid order/state") == b"reserved"
    else:
        raise AssertionError("the abort was not refused")


def result_of_an_earlier_commit(client):
    client.run(lambda txn: txn.put("invoice", b"17") or "billed", id="billed order")
    result = None
    try:
        with client.transaction("billed order") as txn:
            txn.put("invoice", b"18")
    except aft.AlreadyCommitted as error:
        result = error.result
    assert result.value == "billed"


def replayed_plan(client):
    @client.function
    def book(txn, amount):
        txn.put("takings", b"%d" % (int(txn.get("takings") or 0) + amount))

    amounts = [1, 10]
    dag.run(lambda: [dag.call(book, amounts.pop()) for _ in range(len(amounts))], client=client)
    assert client.get("takings") == b"11"


with aft.Client(sys.argv[1]) as blocking:
    abort_after_a_commit(blocking)
    result_of_an_earlier_commit(blocking)
    replayed_plan(blocking)
print(aft.__file__)  # noqa: T201
