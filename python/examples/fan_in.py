"""A DAG as one transaction: a source, two parallel functions, and a function that joins them.

The thread pool stands for a platform such as Ray, Dask, Lambda or Cloudburst. The platform has to pass
on tokens and errors. The first try fails on purpose, and all functions are retried together.

Run three nodes first:   aft cluster up 3
Then:                    python python/examples/fan_in.py
"""

from concurrent.futures import ThreadPoolExecutor

from nodes import client_of

import aft

WORDS = b"the quick brown fox and the lazy dog"


def split(run: str, id: str) -> aft.Token:  # noqa: A002
    """Runs on node 1 and begins the transaction. The id takes effect once, however often it is tried."""
    with client_of(1) as client, client.step(id=id, name="split") as txn:
        half = len(WORDS) // 2
        txn.put_many({f"{run}/left": WORDS[:half], f"{run}/right": WORDS[half:]})
    return txn.token


def count(run: str, node: int, half: str, token: aft.Token) -> aft.Token:
    """Runs on node 2 for one half of the text, and on node 3 for the other half."""
    with client_of(node) as client, client.step(token, name=f"count/{half}") as txn:
        text = txn.get(f"{run}/{half}") or b""
        txn.put(f"{run}/{half}/letters", b"%d" % len(text.replace(b" ", b"")))
    return txn.token


def add(run: str, tokens: list[aft.Token]) -> aft.Uncommitted[int]:
    """Runs on node 1 and joins both branches. `run_dag` commits, and stores the total for replays."""
    with client_of(1) as client, client.step(tokens, name="add") as txn:
        found = txn.get_many([f"{run}/left/letters", f"{run}/right/letters"])
        total = sum(int(value or b"0") for value in found.values())
        txn.put(f"{run}/letters", b"%d" % total)
    return aft.Uncommitted(total, txn.token)


def main() -> None:
    run = f"count-{aft.new_id()}"
    tries = []

    def dag(id: str) -> aft.Uncommitted[int]:  # noqa: A002
        with ThreadPoolExecutor() as pool:
            source = pool.submit(split, run, id).result()
            tries.append(source)
            left = pool.submit(count, run, 2, "left", source)
            right = pool.submit(count, run, 3, "right", source)
            if len(tries) == 1:
                raise aft.TransactionAborted("as if a node had been lost")
            return pool.submit(add, run, [left.result(), right.result()]).result()

    with client_of(1) as client:
        result = client.run_dag(dag, id=run)
        print(f"{result.value} letters, at try {result.attempts}")
        assert result.value == len(WORDS.replace(b" ", b""))
        again = client.run_dag(dag, id=run)
        assert (again.value, again.replayed) == (result.value, True), "the id has taken effect already"
    with client_of(3) as client, client.transaction(after=result.token) as txn:
        assert txn.get(f"{run}/letters") == b"%d" % result.value
        print("node 3 reads it")


if __name__ == "__main__":
    main()
