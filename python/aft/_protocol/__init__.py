"""The one request that a client sends: its parts, its encoding, and its replies."""

import functools

from aft import _moved

# Until 0.3.0 this package was one module, and pickles name it.
__getattr__ = functools.partial(_moved.find, __name__)
