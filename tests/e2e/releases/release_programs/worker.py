"""A worker that works until a line or the end of its input comes."""

import sys
import threading

import aft

client = aft.Client(sys.argv[1], deadline=60)
worker = aft.Worker(client, "shop")
may_end = threading.Event()


@worker.on("pay", threads=2, limit=3, tries=2, pause=0.05)
def pay(message):
    key = f"done/{int(message.payload)}"
    client.run(lambda txn: (txn.ack(message), txn.increment(key)))


@worker.cron("* * * * * *")
def tick(message):
    client.run(lambda txn: (txn.ack(message), txn.increment(f"ticks/{message.payload.decode()}")))


@worker.on("call", threads=3, timeout=1, tries=4, pause=0.05)
def call(message):
    client.increment("copies")
    may_end.wait()


def stop_at_input():
    sys.stdin.readline()
    worker.stop()
    may_end.set()


threading.Thread(target=stop_at_input).start()
worker.run()
