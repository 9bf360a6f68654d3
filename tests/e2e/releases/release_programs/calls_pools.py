"""Uses a pool of consumers and the status of locks. The argument is the sidecar's address."""

import sys

import aft


def pools(client):
    client.declare_group("mails", "senders", shared=True)
    client.run(lambda txn: [txn.emit("mails", payload) for payload in (b"good", b"bad")] and None)
    messages = client.consume("mails", "senders", auto_ack=False, held=2, job_timeout=60)
    good, bad = sorted([next(messages), next(messages)], key=lambda one: one.payload != b"good")
    client.ack(good)
    client.fail(bad, delay=3600)
    messages.close()
    assert [one.payload for one in client.peek("mails", "senders")] == [b"bad"]


def status_of_locks(client):
    with client.lock("status", ttl=60, wait=0) as lock:
        status = client.lock_status("status")
        assert (status.held, status.token, status.waiters) == (True, lock.token, 0)
    assert not client.lock_status("status").held


with aft.Client(sys.argv[1]) as blocking:
    pools(blocking)
    status_of_locks(blocking)
print(aft.__file__)  # noqa: T201
