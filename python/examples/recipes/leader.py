"""Several copies of this program run, and one of them leads. A leader that is paused is replaced.

python leader.py NAME TTL
"""

import os
import sys
import time

import aft

STORE = os.environ.get("STORE_URL", "shop-data")


def lead(client: aft.Client, name: str, ttl: float) -> None:
    """Wait for the lock, and work until it is lost."""

    def work(txn: aft.Transaction) -> None:
        txn.put("leader", name.encode())

    with client.lock("leader", ttl=ttl) as lock:
        print("leads with the token", lock.token, flush=True)
        try:
            while not lock.lost:
                client.run(work, lock=lock)  # Commits only if no later leader exists.
                time.sleep(ttl / 10)
        except aft.LockLost:
            pass
    print("was replaced", flush=True)


if __name__ == "__main__":
    lead(aft.start(STORE), sys.argv[1], float(sys.argv[2]))
