"""The function that the tests register under many names. Its first argument says what it does."""

import contextlib
import os
import sys
import time


def obey(library, orders, *inputs):
    read = {}
    for verb, *words in orders["steps"]:
        if verb == "put":
            library.put(*words)
        elif verb == "try to put":
            with contextlib.suppress(Exception):
                library.put(*words)
        elif verb == "get":
            read[words[0]] = library.get(words[0])
        elif verb == "count":
            library.put(words[0], (library.get(words[0]) or 0) + 1)
        elif verb == "note":
            with open(words[0], "a") as notes:
                notes.write("ran\n")
        elif verb == "wait for":
            while not os.path.exists(words[0]):
                time.sleep(0.01)
        elif verb == "raise":
            raise ValueError(words[0])
        elif verb == "exit":
            sys.exit(3)
        elif verb == "return":
            return words[0]
    where = {"ip": library.executor_ip, "process": os.getpid()}
    return {"name": orders.get("name"), "read": read, "inputs": list(inputs), **where}
