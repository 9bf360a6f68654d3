"""The functions that the tests give to the executor. They are pickled by name, and run in Python 3.6."""

import contextlib
import ctypes
import multiprocessing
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


def first(library, argument):
    return argument


def put_then_return(library, result):
    library.put("key", 1)
    return result


def add_columns(library, lefts, rights):
    return [left + right for left, right in zip(lefts, rights)]  # noqa: B905


def put_and_ignore_errors(library, column):
    with contextlib.suppress(BaseException):
        library.put("key", 1)
    return column


def count_in(library, counters):
    counters[0] += 1
    return counters[0]


def poll(library, key):
    while library.get(key) is None:
        pass


def process(library):
    return os.getpid()


def wait_for(path):
    while not os.path.exists(path):
        time.sleep(0.005)


class Counter:
    """Its constructor puts a key, and leaves a thread that puts each time that the test asks."""

    def __init__(self, library, directory):
        self.runs = 0
        self.directory = directory
        library.put("constructed", 1)
        threading.Thread(target=self.in_background, args=(library,)).start()

    def in_background(self, library):
        for key in ("between", "during"):
            wait_for(os.path.join(self.directory, key))
            library.put(key, 1)
            os.mkdir(os.path.join(self.directory, key + " is put"))

    def run(self, library, waits):
        if waits:
            os.mkdir(os.path.join(self.directory, "during"))
            wait_for(os.path.join(self.directory, "during is put"))
        self.runs += 1
        return self.runs


def keep_library(library):
    library.attribute = "kept"
    kept.append(library)


def use_kept_library(library):
    old = kept.pop()
    old.put("own thread", 1)
    errors = []
    thread = threading.Thread(target=lambda: errors.extend(steps(old, [("put", "other thread", 1)])))
    thread.start()
    thread.join()
    return len({old, library}) == 1, library.attribute, errors[0]


def steps_with_inherited_library(script):
    return steps(kept[-1], script)


def use_pool(library, script):
    library.put("before", 1)
    kept.append(library)
    with multiprocessing.get_context("fork").Pool(1) as pool:
        results = pool.apply(steps_with_inherited_library, [script])
    kept.pop().put("after", 1)
    return results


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
    """The child leaves the function with an exception or a result."""
    statuses = []
    for ending in (sys.exit, int):
        pid = os.fork()
        if pid == 0:
            return ending(7)
        statuses.append(os.WEXITSTATUS(os.waitpid(pid, 0)[1]))
    return statuses


def leave_a_child(library, path):
    """The child creates a file, and lives until the test removes that."""
    if os.fork() == 0:
        os.close(os.open(path, os.O_CREAT))
        with contextlib.suppress(FileNotFoundError):
            while os.stat(path):
                time.sleep(0.01)


def move_away(library):
    os.chdir("/")
    os.environ["PWD"] = "/"


def fork_in_c(library):
    child = ctypes.PyDLL(None).fork()
    if not child:
        time.sleep(3600)
    return child


def exit_in_c(library):
    ctypes.CDLL(None).exit(1)


def leave_an_orphan():
    """A whole program. A subreaper inherits orphans as the first process of a container does."""
    from aft_cloudburst._runner.supervisor import supervise

    pr_set_child_subreaper = 36
    ctypes.CDLL(None).prctl(pr_set_child_subreaper, ctypes.c_ulong(1))
    supervise()
    reading, writing = os.pipe()
    if not os.fork():
        orphan = os.fork()
        if orphan:
            os.write(writing, b"%d" % orphan)
        os._exit(0)
    os.wait()
    orphan = f"/proc/{int(os.read(reading, 20))}"
    deadline = time.monotonic() + 30
    while os.path.exists(orphan) and time.monotonic() < deadline:
        time.sleep(0.01)
    print("stays" if os.path.exists(orphan) else "reaped", flush=True)  # noqa: T201
    os._exit(1)
