"""The protocol as flows, which the blocking client and the asyncio client share.

Each package imports only the earlier ones: `base`, `requests`, `attempts`, `running`, `chains`, `queue`.
"""

import functools

from aft import _moved

# Until 0.3.0 this package was one module, and pickles name it.
__getattr__ = functools.partial(_moved.find, __name__)
