"""Uses deletes, lifetimes, isolation levels and results. The argument is the sidecar's address."""

import datetime
import sys

import aft


def deletes_and_lifetimes(client):
    past = datetime.datetime(2001, 1, 1, tzinfo=datetime.timezone.utc)
    with client.transaction() as txn:
        txn.put_many({"k/kept": b"1", "k/deleted": b"2"})
        txn.put("k/lives", b"3", ttl=3600)
        txn.put("k/expired", b"4", expires_at=past)
    client.delete("k/deleted")
    assert dict(client.items("k/")) == {"k/kept": b"1", "k/lives": b"3"}


def isolation(client):
    tries = []

    def add_ten(txn):
        tries.append(int(txn.get("n")))
        if len(tries) == 1:
            with aft.Client(sys.argv[1], nested="separate") as rival:
                rival.run(lambda other: other.put("n", b"5"))
        txn.put("n", b"%d" % (tries[-1] + 10))

    assert client.increment("n") == 1
    client.run(add_ten, isolation="serializable")
    assert (tries, client.get("n")) == ([1, 5], b"15")


def results_and_messages(client):
    def order(txn):
        txn.emit("orders", b"lamp")
        return {"number": 17}

    assert [client.run(order, id="order").value for _ in range(2)] == [{"number": 17}] * 2
    assert [message.payload for message in client.consume("orders", "mail")] == [b"lamp"]
    assert not list(client.consume("orders", "mail"))


def dags(client):
    def dag(name):
        with client.step(id=name, name="only") as step:
            step.put("dag", b"1")
        return aft.Uncommitted("done", step.token)

    assert client.run_dag(dag).value == "done"
    assert client.with_codec(aft.JSON).get("dag") == 1


with aft.Client(sys.argv[1]) as blocking:
    deletes_and_lifetimes(blocking)
    isolation(blocking)
    results_and_messages(blocking)
    dags(blocking)
print(aft.__file__)  # noqa: T201
