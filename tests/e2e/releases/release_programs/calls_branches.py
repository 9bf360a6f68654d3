"""Uses branches, additions and a plan. The argument is the sidecar's address."""

import sys

import aft
from aft import dag


def refusal(call):
    try:
        call()
    except aft.AftError as error:
        return error
    raise AssertionError("the call was not refused")


def branches_of(client, order, work):
    with client.step(id=order, name="begin", fingerprint=b"two lamps") as first:
        first.put(f"{order}/state", b"new")
    tokens = []
    for name in ("left", "right"):
        with client.step(str(first.token), name=name) as branch:
            work(branch)
        tokens.append(str(branch.token))
    return tokens


def named_steps(client):
    tokens = branches_of(client, "sale", lambda txn: txn.add("sale/lamps"))
    for is_replay in (False, True):
        result = client.finish(tokens, lambda txn: txn.get("sale/lamps"), name="bill")
        assert (result.value, result.replayed) == (b"2", is_replay)

    tokens = branches_of(client, "draw", lambda txn: txn.increment("draw/number"))
    overlap = refusal(lambda: client.finish(tokens, lambda txn: None))
    assert (type(overlap), overlap.key) == (aft.ParallelWrites, "draw/number")
    assert isinstance(refusal(lambda: client.finish("no token", lambda txn: None)), aft.InvalidToken)


def additions(client):
    def take(txn):
        txn.add("shelf", -2, at_least=0)

    client.put("shelf", b"3")
    client.run(take)
    assert isinstance(refusal(lambda: client.run(take)), aft.OutOfRange)
    assert client.get("shelf") == b"1"


def serial_plan(client):
    @client.function
    def book(txn, amount):
        txn.put("ledger", b"%d" % (int(txn.get("ledger") or 0) + amount))

    dag.run(lambda: [dag.call(book, amount) for amount in (1, 10)], client=client, retries=0)
    assert client.get("ledger") == b"11"


def idempotency_keys(client):
    client.declare_group("parcels", "post")
    emitted = client.run(lambda txn: txn.emit("parcels", b"lamp")).value
    assert [message.idempotency_key for message in client.consume("parcels", "post")] == [emitted]
    assert client.groups("parcels")[0].overdue == 0


with aft.Client(sys.argv[1]) as blocking:
    named_steps(blocking)
    additions(blocking)
    serial_plan(blocking)
    idempotency_keys(blocking)
print(aft.__file__)  # noqa: T201
