"""A stand-in for Cloudburst: only the interfaces that `aft_cloudburst` touches.

The tests that use the stand-in also run with a real checkout: see docs/cloudburst.md.
"""

import os

#: Whether the signatures are those of the branch aft-support.
HAS_TAGS = os.environ.get("STANDIN_VARIANT") == "aft-support"
#: Unless a test names the executors, they come, go and share the calls of a function as Cloudburst's do.
IS_DYNAMIC = "STANDIN_EXECUTORS" not in os.environ
#: Whether a client asks the scheduler for Anna's address. In most tests, the two have the same one.
IS_ANNA_APART = bool(os.environ.get("STANDIN_ANNA_APART"))


def interface(ip):
    """Cloudburst and Anna's client listen on all interfaces. Only a test in its own network may."""
    return "*" if os.environ.get("STANDIN_ALL_INTERFACES") else ip
