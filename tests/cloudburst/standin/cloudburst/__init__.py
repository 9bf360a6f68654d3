"""A stand-in for Cloudburst: only the interfaces that `aft_cloudburst` touches.

The tests that use the stand-in also run with a real checkout: see docs/cloudburst.md.
"""

import os

#: Whether the signatures are those of the branch aft-support.
HAS_TAGS = os.environ.get("STANDIN_VARIANT") == "aft-support"
