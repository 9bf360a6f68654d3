"""The work from which `scripts/packaging/optimize` learns which code of a sidecar runs often."""

from __future__ import annotations

import contextlib
import http.client
import os
import time
from concurrent.futures import ThreadPoolExecutor

import aft

from benchmark import servers, work
from benchmark.rig import Rig
from benchmark.timing import SHORT, WAIT_MAX_S

ROUNDS, THREADS = 150, 4


def _transactions(client: aft.Client, rounds: int = ROUNDS) -> None:
    keys = work.popular_keys()
    for _ in range(rounds):
        work.transfer_once(client)
        work.transfer_once(client)
        client.run(lambda txn: work.paper_function(txn, keys))
        with contextlib.suppress(aft.RetryableError):
            work.paper_in_batches(client, keys)
        client.get(next(keys))
        client.increment("count", 1)
        list(client.items("account/", limit=5))


def _waits(client: aft.Client) -> None:
    client.declare_group("jobs", "workers", shared=True)
    messages, states = client.consume("jobs", "workers", wait=WAIT_MAX_S), client.watch(["flag"])
    with contextlib.closing(messages), contextlib.closing(states):
        for _ in range(ROUNDS // 2):
            client.run(lambda txn: txn.emit("jobs", b"job"))
            next(messages)
            with client.lock("lock"):
                client.put("flag", work.new_id().encode())
            next(states)
        client.run(lambda txn: [txn.emit("jobs", b"backlog") for _ in range(ROUNDS)])
        for _ in range(ROUNDS):
            next(messages)


def _hints(sender: aft.Client, worker: aft.Client) -> None:
    worker.declare_group("mails", "workers", shared=True)
    messages = worker.consume("mails", "workers", wait=WAIT_MAX_S)
    with contextlib.closing(messages), ThreadPoolExecutor(1) as pool:
        for _ in range(ROUNDS * 2):
            arrival = pool.submit(messages.__next__)
            # The consumer should wait by then.
            time.sleep(0.015)
            sender.run(lambda txn: txn.emit("mails", b"mail"))
            arrival.result()


def _use(client: aft.Client) -> None:
    for key, account in zip(work.KEYS[:ROUNDS], work.ACCOUNTS, strict=False):
        client.put_many({key: work.VALUE, account: b"0"})
    _transactions(client)
    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(_transactions, [client] * THREADS, [ROUNDS // THREADS] * THREADS))
    _waits(client)


def _over_the_network(rig: Rig) -> None:
    grpc, web = (f"127.0.0.1:{servers.free_port()}" for _ in range(2))
    _use(rig.sidecar(f"--data-dir={rig.place}/store", "--create", f"--grpc={grpc}", f"--http={web}"))
    _transactions(rig.enter_context(aft.Client(f"grpc://{grpc}")))
    connection = rig.enter_context(contextlib.closing(http.client.HTTPConnection(web)))
    for method, body in [("PUT", work.VALUE), ("GET", None), ("GET", None)] * ROUNDS:
        connection.request(method, "/v1/keys/page", body)
        response = connection.getresponse()
        text = response.read()
        if response.status >= http.HTTPStatus.BAD_REQUEST:
            raise RuntimeError(f"the sidecar has refused a {method}: {text!r}")


def _on_two_nodes(rig: Rig) -> None:
    first, second = rig.nodes(rig.redis(), 2)
    keys = work.popular_keys()
    for _ in range(ROUNDS * 4):
        with contextlib.suppress(aft.RetryableError):
            with first.step(id=aft.new_id(), name="first", token_chars_max=6000) as txn:
                work.paper_function(txn, keys)
            with second.step(txn.token, name="last") as txn:
                work.paper_function(txn, keys)
                txn.commit()


def _end_sidecars(rig: Rig) -> None:
    """A sidecar writes its counts when it ends in order."""
    for sidecar in rig.sidecars:
        sidecar.terminate()
        sidecar.wait(WAIT_MAX_S)


def main() -> None:
    """Use each kind of sidecar."""
    with Rig(os.environ["AFT_BIN"], SHORT) as rig:
        _over_the_network(rig)
        _on_two_nodes(rig)
        for url in (rig.redis(), rig.enter_context(servers.postgres())):
            for kind in ([], ["--ephemeral"]):
                options = (f"--store={url}", "--create", *kind)
                _use(client := rig.sidecar(*options))
                _hints(client, rig.sidecar(*options))
                _end_sidecars(rig)


if __name__ == "__main__":
    main()
