"""Makes a process of Cloudburst listen on one address, instead of on all interfaces."""

from typing import Any, Callable

from . import patches
from .patches import by

_ALL_INTERFACES = "tcp://*:"


def listen_only_on(ip: str) -> None:
    """Call this before Cloudburst binds its first socket. Raises ``UnknownCloudburst``."""
    own = f"tcp://{ip}:"

    def narrowing(bind: Callable[..., Any]) -> Callable[..., Any]:
        def bind_to_own(socket: Any, addr: Any) -> Any:
            is_everywhere = isinstance(addr, str) and addr.startswith(_ALL_INTERFACES)
            return bind(socket, own + addr[len(_ALL_INTERFACES) :] if is_everywhere else addr)

        return bind_to_own

    patches.check(patches.BINDING)
    patches.apply(patches.BINDING, {"BIND_ADDR_TEMPLATE": by(own + "%d"), "Socket.bind": narrowing})
