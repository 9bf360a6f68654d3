"""A stand-in for Cloudburst's client: only the interfaces that `aft_cloudburst` touches.

The tests that use the stand-in also run with a real checkout: see docs/cloudburst/move.md.
"""

import os

#: Whether the serializer is that of the branch aft-support.
HAS_TAGS = os.environ.get("STANDIN_VARIANT") == "aft-support"
