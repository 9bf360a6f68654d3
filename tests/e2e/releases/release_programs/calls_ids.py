"""Uses scopes, names and attempts of ids. The argument is the sidecar's address."""

import sys

import aft


def scopes_and_names(client):
    def bill(txn):
        return txn.increment("bills", 5)

    runs = [client.run(bill, id="event", scope=scope, name="bill") for scope in ("a", "b", "a")]
    assert [(run.value, run.replayed) for run in runs] == [(5, False), (10, False), (5, True)]
    try:
        client.run(bill, id="event", scope="a", name="refund")
    except aft.IdReused:
        return
    raise AssertionError("other work under a used id was not refused")


def attempts_as_ids(client):
    for chosen in (None, "chosen.1"):
        with client.transaction(chosen) as txn:
            txn.put("attempt", txn.get("other") or b"1")
        assert client.run(lambda _: None, id=txn.attempt.encode().decode()).replayed
        assert not client.run(lambda line: line.put("line", b"1"), id=f"{txn.id}.0").replayed


def lifetimes(client):
    client.put("lease", b"1", ttl=3600)
    client.put("lease", b"2", keep_ttl=True)
    assert client.get("lease") == b"2"
    assert 0 < client.ttl("lease") <= 3600


def declared_groups(client):
    client.declare_group("mails", "sender", deliveries_max=1, dead_letter_topic="failed")
    client.declare_group("failed", "operator")
    client.run(lambda txn: txn.emit("mails", b"hello"))
    assert next(client.consume("mails", "sender")).payload == b"hello"


with aft.Client(sys.argv[1]) as blocking:
    scopes_and_names(blocking)
    attempts_as_ids(blocking)
    lifetimes(blocking)
    declared_groups(blocking)
print(aft.__file__)  # noqa: T201
