"""Forward the messages of committed transactions to a Redis stream, each of them once.

Run Redis first:   redis-server
Then:              python examples/outbox.py    # keeps its data in the directory shop-data
"""

import functools
import os
import socket

import aft

# A message can arrive again if this program dies before it has acknowledged the message. So Redis stores
# the message's id together with the entry of the stream.
APPEND_ONCE = """
if redis.call('SET', KEYS[2], '', 'NX', 'EX', 86400) then
    redis.call('XADD', KEYS[1], '*', 'id', ARGV[1], 'payload', ARGV[2])
    return 1
end
return 0
"""


class Redis:
    """A connection that sends one command at a time."""

    def __init__(self, host: str, port: int) -> None:
        with socket.create_connection((host, port)) as connection:
            self.stream = connection.makefile("rwb")

    def number(self, *command: str | bytes) -> int:
        """Send a command whose reply is a number."""
        parts = [part.encode() if isinstance(part, str) else part for part in command]
        self.stream.write(b"*%d\r\n" % len(parts))
        for part in parts:
            self.stream.write(b"$%d\r\n%b\r\n" % (len(part), part))
        self.stream.flush()
        reply = self.stream.readline()
        if not reply.startswith(b":"):
            raise RuntimeError(f"Redis replied {reply!r}")
        return int(reply[1:])


def place_order(txn: aft.Transaction, order: str) -> None:
    txn.put(f"order/{order}", b"new")
    txn.emit("orders", order.encode())


def forward(client: aft.Client, redis: Redis) -> int:
    """Forward all messages that wait. A service gives `wait=math.inf`, and runs for ever."""
    forwarded = 0
    for message in client.consume("orders", "redis"):
        keys = ("orders", f"orders/seen/{message.idempotency_key}")
        forwarded += redis.number("EVAL", APPEND_ONCE, "2", *keys, message.id, message.payload)
    return forwarded


def main() -> None:
    redis = Redis(os.environ.get("REDIS_HOST", "localhost"), int(os.environ.get("REDIS_PORT", "6379")))
    with aft.start("shop-data") as client, redis.stream:
        for number in range(3):
            client.run(functools.partial(place_order, order=str(number)))
        print("forwarded:", forward(client, redis))
        print("again:    ", forward(client, redis))
        print("in Redis: ", redis.number("XLEN", "orders"))


if __name__ == "__main__":
    main()
