"""A program that uploads a set. Its arguments are the scheduler's address and a key."""

import sys

from cloudburst.client.client import CloudburstConnection

ip, key = sys.argv[1:]
assert CloudburstConnection(ip, ip, tid=61).put_object(key, {1})[key]
