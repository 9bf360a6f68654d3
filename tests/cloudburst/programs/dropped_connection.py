"""Prints whether a dropped connection frees its client of Anna without Python's collector of cycles."""

import gc
import sys
import weakref

from cloudburst.client.client import CloudburstConnection

gc.disable()
connection = CloudburstConnection(sys.argv[1], sys.argv[1], tid=60)
client = weakref.ref(connection.kvs_client)
del connection
print("freed" if client() is None else "kept")
