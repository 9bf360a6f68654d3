"""The user's functions: how the client checks, calls and decorates them."""

import functools

from aft import _moved

# Until 0.3.0 this package was one module, and pickles name it.
__getattr__ = functools.partial(_moved.find, __name__)
