"""Prints the values of keys. Its arguments are the scheduler's address and the keys."""

import sys

from cloudburst.client.client import CloudburstConnection

ip, *keys = sys.argv[1:]
connection = CloudburstConnection(ip, ip, tid=60)
for value in map(connection.get_object, keys):
    print(*sorted(value) if isinstance(value, list) else [value])
