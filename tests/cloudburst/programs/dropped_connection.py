"""Prints whether a dropped connection frees its client of Anna without Python's collector of cycles."""

import gc
import weakref

from cloudburst.client.client import CloudburstConnection

gc.disable()
connection = CloudburstConnection("127.0.0.1", "127.0.0.1", tid=60)
client = weakref.ref(connection.kvs_client)
del connection
print("freed" if client() is None else "kept")
