"""The function that the tests register under many names. Its first argument says what it does."""

import contextlib
import ctypes
import importlib
import os
import sys
import time


def obey(library, orders, *inputs):
    if isinstance(orders, list):
        results = [obey(library, *call) for call in zip(orders, *inputs)]
        return [
            dict(result, batch=len(orders)) if isinstance(result, dict) else result for result in results
        ]
    read = {}
    for verb, *words in orders["steps"]:
        if verb == "return":
            return words[0]
        if verb == "return next":
            return read[words[0]] + 1
        if verb == "end at" and library.get(words[0]) == words[1]:
            return "ended"
        if verb == "if set":
            if not read[words[0]]:
                continue
            verb, *words = words[1:]
        if verb == "count in input":
            inputs[0][0] += 1
            for key in words:
                library.put(key, inputs[0])
            return inputs[0][0]
        _take_step(library, read, verb, words)
    where = {"ip": library.executor_ip, "process": os.getpid()}
    return {"name": orders.get("name"), "read": read, "inputs": list(inputs), **where}


def renewed(*_):
    """Stands for the next version of `obey`."""
    return "renewed"


class Model:
    """Counts the runs of its constructor under a key, and its own calls."""

    def __init__(self, library, key):
        library.put(key, (library.get(key) or 0) + 1)
        self._calls = 0

    def run(self, library, *arguments):
        self._calls += 1
        return dict(obey(library, *arguments), calls=self._calls)


def _take_step(library, read, verb, words):
    if verb == "put":
        library.put(*words)
    elif verb == "put zeros":
        library.put(words[0], bytes(words[1]))
    elif verb == "delete":
        library.delete(words[0])
    elif verb == "put back":
        library.put(words[0], read[words[0]])
    elif verb == "try to put":
        with contextlib.suppress(Exception):
            library.put(*words)
    elif verb == "put in child":
        child = os.fork()
        if not child:
            library.put(*words)
            os._exit(0)
        os.waitpid(child, 0)
    elif verb == "put as client":
        aft = importlib.import_module("aft")
        with aft.Client(words[1], codec=aft.CLOUDBURST) as client:
            client.put(words[0], 0)
    elif verb == "get":
        read[words[0]] = library.get(words[0])
    elif verb == "get many":
        library.get(words[0])
    elif verb == "poll":
        while read.get(words[0]) is None:
            read[words[0]] = library.get(words[0])
    elif verb == "poll member":
        while words[1] not in (library.get(words[0]) or ()):
            time.sleep(0.01)
    elif verb == "count":
        library.put(words[0], (library.get(words[0]) or 0) + 1)
    elif verb == "send":
        library.send((library.executor_ip, 0), b"")
    elif verb == "put address":
        library.put(words[0], library.getid())
    elif verb == "send to":
        library.send(read[words[0]], words[1])
    elif verb == "receive":
        while len(read.setdefault("inbox", [])) < words[0]:
            read["inbox"] += [message for _sender, message in library.recv()]
            time.sleep(0.01)
    elif verb == "note":
        with open(words[0], "a") as notes:
            notes.write(f"{os.getpid()}\n")
    elif verb == "wait for":
        while not os.path.exists(words[0]):
            time.sleep(0.01)
    elif verb == "compute":
        until = time.monotonic() + words[0]
        while time.monotonic() < until:
            time.sleep(0.01)
    elif verb == "hold the interpreter":
        # Like many C extensions, a PyDLL lets no other thread run.
        ctypes.PyDLL(None).sleep(words[0])
    elif verb == "raise":
        raise ValueError(words[0])
    elif verb == "garble":
        raise type("Garbled", (Exception,), {"__str__": lambda _: 404})
    elif verb == "misquote":
        raise SyntaxError("bad record", ("in.csv", 1, 2, b"a;b"))
    elif verb == "cancel":
        raise GeneratorExit
    elif verb == "exit":
        sys.exit(3)
