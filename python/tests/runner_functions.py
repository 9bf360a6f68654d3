"""The functions that the tests give to the executor. They are pickled by name, and run in Python 3.6."""

import contextlib
import os
import signal
import sys
import threading
import time

kept = []


def echo(library, *arguments):
    return arguments


def steps(library, script):
    """Calls methods of the library, and lists their results. An ordinary error counts as one."""
    results = []
    for method, *arguments in script:
        try:
            results.append(getattr(library, method)(*arguments))
        except Exception as error:
            results.append(f"{type(error).__name__}: {error}")
    return results


def put_then_raise(library, error):
    library.put("lost", 1)
    raise error


def raise_unprintable(library):
    class Unprintable(Exception):
        def __str__(self):
            raise ValueError

    raise Unprintable


def return_unpicklable(library):
    library.put("lost", 1)
    return "fine", "\udc80"


def ignore_everything(library):
    for attempt in (lambda: library.get("a"), lambda: library.get("b"), lambda: library.put("c", 1)):
        try:
            attempt()
        except BaseException as error:
            kept.append(isinstance(error, Exception))
    return "done"


def keep_library(library):
    kept.append(library)


def use_kept_library(library):
    return kept.pop().put("late", 1)


def show_kept(library):
    return kept


def list_modules(library):
    library.put("key", [library.get("key"), {"a": 1}])
    return list(sys.modules)


def get_in_threads(library, keys):
    found = {}
    threads = [
        threading.Thread(target=lambda key=key: found.update({key: library.get(key)})) for key in keys
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return found


def survive_a_signal(library, directory, script):
    """The test sends the signal, and learns from a file that the handler has run."""

    def time_out(*_):
        os.close(os.open(os.path.join(directory, "interrupted"), os.O_CREAT))
        raise TimeoutError

    signal.signal(signal.SIGUSR1, time_out)
    return steps(library, script)


def survive_a_timer(library, rounds):
    """Is interrupted at random places, and returns how often."""
    is_armed = False

    def time_out(*_):
        nonlocal is_armed
        if is_armed:
            is_armed = False
            raise TimeoutError

    signal.signal(signal.SIGALRM, time_out)
    interruptions = 0
    for number in range(rounds):
        try:
            is_armed = True
            signal.setitimer(signal.ITIMER_REAL, 1e-6 * (1 + number % 150))
            library.get("interrupted")
            is_armed = False
        except TimeoutError:
            interruptions += 1
        assert library.get(f"key {number}") == f"key {number}"
    return interruptions


def fork(library):
    """The child leaves the function with an exception or a result, after it has tried a get."""
    statuses = []
    for ending in (sys.exit, int):
        pid = os.fork()
        if pid == 0:
            (error,) = steps(library, [("get", "a")])
            return ending(7) if "not supported yet" in error else os._exit(9)
        statuses.append(os.WEXITSTATUS(os.waitpid(pid, 0)[1]))
    return statuses


def leave_a_child(library, path):
    """The child creates a file, and lives until the test removes that."""
    if os.fork() == 0:
        os.close(os.open(path, os.O_CREAT))
        with contextlib.suppress(FileNotFoundError):
            while os.stat(path):
                time.sleep(0.01)
