"""Uses ranges, typed results, queues, watches and locks. The argument is the sidecar's address."""

import dataclasses
import sys

import aft


@dataclasses.dataclass
class Receipt:
    total: int


def ranges_and_fresh_reads(client):
    client.put_many({f"range/{name}": b"1" for name in "abc"})
    listed = client.items("range/", end_before="range/c", reverse=True, fresh=True)
    assert [key for key, _ in listed] == ["range/b", "range/a"]
    assert client.get("range/c", fresh=True) == b"1"


def typed_results_and_callbacks(client):
    commits = []

    def pay(txn):
        txn.on_commit(lambda: commits.append("paid"))
        return Receipt(txn.increment("paid", 5))

    runs = [client.run(pay, id="payment", returns=Receipt, remember=86_400) for _ in range(2)]
    assert [(run.value, run.replayed) for run in runs] == [(Receipt(5), False), (Receipt(5), True)]
    assert commits == ["paid"]


def queues(client):
    client.declare_group("jobs", "workers", shared=True)
    with client.transaction() as txn:
        txn.emit("jobs", b"now", key="customer")
        later = txn.emit("jobs", b"later", delay=3600)
    handled = []
    for message in client.consume("jobs", "workers", lease=60):
        client.run(lambda txn, message=message: txn.ack(message))
        handled.append((message.payload, message.key, message.deliveries))
    assert handled == [(b"now", "customer", 1)]
    assert [(status.backlog, status.delayed) for status in client.groups("jobs")] == [(0, 1)]
    client.run(lambda txn: txn.cancel("jobs", later))
    assert [status.delayed for status in client.groups("jobs")] == [0]


def dead_letters(client):
    client.declare_group("prints", "printer", deliveries_max=1, dead_letter_topic="jammed")
    client.run(lambda txn: txn.emit("prints", b"17"))
    for _ in client.consume("prints", "printer"):
        break
    assert [one.payload for one in client.peek("prints", "printer", dead_letters=True)] == [b"17"]
    assert client.redrive("prints", "printer") == 1


def watches(client):
    states = client.watch(["watched"])
    assert next(states) == {"watched": None}
    client.put("watched", b"1")
    assert next(states) == {"watched": b"1"}
    states.close()


def locks(client):
    with client.lock("report", ttl=60, wait=0) as lock:
        client.run(lambda txn: txn.put("report", b"done"), lock=lock)
    try:
        client.run(lambda txn: txn.put("report", b"late"), lock=lock)
    except aft.LockLost:
        return
    raise AssertionError("a commit under a released lock was not refused")


with aft.Client(sys.argv[1]) as blocking:
    ranges_and_fresh_reads(blocking)
    typed_results_and_callbacks(blocking)
    queues(blocking)
    dead_letters(blocking)
    watches(blocking)
    locks(blocking)
print(aft.__file__)  # noqa: T201
