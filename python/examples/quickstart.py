"""Two writes in one transaction: other transactions see both or none.

python examples/quickstart.py    # keeps its data in the directory shop-data
"""

import aft


def main() -> None:
    with aft.start("shop-data") as client:
        with client.transaction() as txn:
            txn.put("user/7/name", b"Ada")
            txn.put("user/7/email", b"ada@example.com")
            print("inside: ", txn.get("user/7/name"))
            print("outside:", client.get("user/7/name"))
        print("after:  ", client.get_many(["user/7/name", "user/7/email"]))

        try:
            with client.transaction() as txn:
                txn.put("user/7/name", b"Grace")
                raise RuntimeError("something went wrong half-way")
        except RuntimeError as error:
            print("failed: ", error)
        print("still:  ", client.get("user/7/name"))


if __name__ == "__main__":
    main()
