"""A program that knows nothing of aft. Its arguments are the scheduler's address, a key and a value."""

import sys

from cloudburst.client.client import CloudburstConnection

ip, key, value = sys.argv[1:]
connection = CloudburstConnection(ip, ip, tid=60)
print(connection.put_object(key, value)[key], connection.get_object(key))
