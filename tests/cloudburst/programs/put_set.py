"""A program that uploads a set. Its arguments are the scheduler's address, a key and numbers."""

import sys

from cloudburst.client.client import CloudburstConnection

ip, key, *numbers = sys.argv[1:]
assert CloudburstConnection(ip, ip, tid=61).put_object(key, set(map(int, numbers)))[key]
