"""Functions with ordinary habits that can harm an executor: threads, pools, signals and exits."""

import concurrent.futures
import ctypes
import functools
import os
import signal
import socket
import sys
import threading
import time

_pool = concurrent.futures.ThreadPoolExecutor(2)
_kept = {}


def habit(library, name, *arguments):
    return globals()[name](library, *arguments)


def _await(path):
    while not os.path.exists(path):
        time.sleep(0.01)


def process(_):
    return os.getpid()


def leave_thread(library, verb, key, place, fails):
    """Leave a thread that gets or puts when the file `go` exists, and writes its fate into `fate`."""

    def late():
        _await(f"{place}/go")
        try:
            library.put(key, "late") if verb == "put" else library.get(key)
            fate = "accepted"
        except Exception as error:
            fate = str(error)
        with open(f"{place}/new", "w") as file:
            file.write(fate)
        os.rename(f"{place}/new", f"{place}/fate")

    _pool.submit(late)
    if fails:
        raise ValueError("sold out")


def release_thread(library, key, place):
    open(f"{place}/go", "w").close()
    _await(f"{place}/fate")
    return library.get(key)


def put_in_threads(library, keys):
    return len(list(_pool.map(lambda key: library.put(key, "thread"), keys)))


def put_with_kept_handle(library, key, in_thread, fails):
    kept = _kept.setdefault(key[:-1], library)
    _pool.submit(kept.put, key, "kept").result() if in_thread else kept.put(key, "kept")
    if fails:
        raise ValueError("sold out")


@functools.lru_cache(maxsize=1)
def _model(_library):
    return os.urandom(8)


def cache_by_library(library):
    library.calls = getattr(library, "calls", 0) + 1
    return _model(library), library.calls


def limit_time(library, verb, key, error_class, notes):
    """Get or put until the time is over, again and again."""

    def on_alarm(*_):
        raise error_class("the time is over")

    with open(notes, "a") as file:
        file.write("run\n")
    library.put(key, library.get(key) or "first")
    before = signal.signal(signal.SIGALRM, on_alarm)
    for _ in range(10):
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.02)
            while True:
                name = f"{key}/{os.urandom(1).hex()}"
                library.put(name, 0) if verb == "put" else library.get(name)
        except error_class:
            pass
    signal.signal(signal.SIGALRM, before)
    return "partial"


def die(_, how, notes):
    """End the executor in the first attempt."""
    if os.path.exists(notes):
        return os.getpid()
    with open(notes, "w") as file:
        if how == "beside a pool":
            _kept["pool"] = concurrent.futures.ProcessPoolExecutor(1)
            file.write(str(_kept["pool"].submit(os.getpid).result()))
        elif how == "beside a fork in C":
            child = ctypes.PyDLL(None).fork()
            if not child:
                time.sleep(3600)
            file.write(str(child))
    if how == "by exit in C":
        ctypes.CDLL(None).exit(1)
    if how == "beside a thread":
        threading.Thread(target=time.sleep, args=(3600,)).start()
        raise KeyboardInterrupt
    os.kill(os.getpid(), signal.SIGKILL)
    return None


def exit_on_signal(_):
    signal.signal(signal.SIGUSR1, lambda *_: sys.exit(1))
    return os.getpid()


def serve_in_child(_):
    """Let a child use a listening socket of the function."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen(1)
        if not os.fork():
            try:
                listener.accept()[0].sendall(b"served")
            finally:
                os._exit(0)
        address = listener.getsockname()
    with socket.create_connection(address) as client:
        return client.recv(10).decode()


def get_elsewhere(library, key):
    """Get a key in a child, which needs a new connection, after a change of the directory."""
    os.chdir("/")
    child = os.fork()
    if not child:
        library.put(key, "child")
        os._exit(0)
    os.waitpid(child, 0)
    return library.get(key)


def put_bytes(library, key, size):
    library.put(key, bytes(size))
