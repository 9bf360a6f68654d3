"""Prints the result of each line `put KEY VALUE` or `get KEY`. Its argument is the scheduler's IP."""

import sys

from cloudburst.client.client import CloudburstConnection

connection = CloudburstConnection(sys.argv[1], sys.argv[1], tid=60)
for line in iter(sys.stdin.readline, ""):
    verb, key, *value = line.split()
    try:
        if verb == "put":
            result = connection.put_object(key, value[0])[key]
        else:
            result = connection.get_object(key)
    except Exception as error:
        result = error
    print(result, flush=True)
