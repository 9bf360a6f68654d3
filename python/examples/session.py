"""Read your own commit on another node at once, with a session token.

Without a token, another node learns of the commit by gossip, a fraction of a second later.

Run three nodes first:   aft cluster up 3
Then:                    python python/examples/session.py
"""

from nodes import client_of

import aft


def main() -> None:
    key = f"cart/{aft.new_id()}"
    with client_of(1) as here, client_of(2) as there:
        stale = 0
        session = aft.Token()
        for number in range(20):
            with here.transaction(after=session) as txn:
                txn.put(key, b"%d" % number)
            session |= txn.token
            stale += there.get(key) != b"%d" % number
            # As text, a token fits into a cookie, a header or a message.
            with there.transaction(after=aft.Token.parse(str(session))) as txn:
                assert txn.get(key) == b"%d" % number
        print(f"{stale} of 20 reads missed the commit without the token, with it none")


if __name__ == "__main__":
    main()
