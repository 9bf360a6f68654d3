"""Imports Cloudburst, and refuses a version that the adapter does not know."""

import logging
import re
import sys
from importlib import import_module
from pathlib import Path
from typing import Any, Dict, NamedTuple, Optional

from .._protocol.call_context import CallContext
from .._protocol.call_errors import for_caller
from .._protocol.errors import UnknownCloudburst
from . import patches
from .compat import repair_serializer

#: How the main loop of Cloudburst's executor configures the log.
EXECUTOR_LOG: Dict[str, Any] = {
    "filename": "log_executor.txt",
    "level": logging.INFO,
    "format": "%(asctime)s %(message)s",
}
_log = logging.getLogger("aft_cloudburst")


class Cloudburst(NamedTuple):
    """The modules of a known Cloudburst."""

    variant: str
    #: The module with the main loop of the executor or the scheduler.
    server: Any
    call: Any
    executor_utils: Any
    #: The module with the ports of the scheduler.
    ports: Any
    utils: Any
    messages: Any
    serializer: Any


def error_tuple(
    cloudburst: Cloudburst, context: CallContext, text: str, code: Optional[int] = None
) -> bytes:
    """Serialize the tuple by which Cloudburst reports an error to a caller."""
    messages = cloudburst.messages
    for key in sorted({key for key, _ in context.retry.orphaned_members}):
        _log.warning("the set %r keeps a member of a call that has failed", key)
    text = for_caller(text, context.retry.is_in_doubt)
    response = messages.GenericResponse(error=messages.EXECUTION_ERROR if code is None else code)
    result: bytes = cloudburst.serializer.dump((f"ERROR: {text}", response.SerializeToString()))
    return result


def load(role: str) -> Cloudburst:
    """Import what an ``executor`` or a ``scheduler`` needs. Raises ``UnknownCloudburst``."""
    try:
        _check_version()
        repair_serializer()
        patches.check(role)
        return Cloudburst(
            variant=patches.variant_of(role),
            server=_module(f"{role}.server"),
            call=_module("executor.call"),
            executor_utils=_module("executor.utils"),
            ports=import_module("cloudburst.shared.utils"),
            utils=_module("utils"),
            messages=import_module("cloudburst.shared.proto.cloudburst_pb2"),
            serializer=import_module("cloudburst.shared.serializer").Serializer(),
        )
    except (ImportError, SyntaxError) as error:
        raise UnknownCloudburst(f"cannot import Cloudburst: {error}. {_remedy(error)}") from error


def _remedy(error: Exception) -> str:
    missing = getattr(error, "name", None) or ""
    if missing in ("cloudburst", "anna"):
        return "Put Cloudburst's checkout and the folder client/python of Anna's on PYTHONPATH"
    if not missing or missing.endswith("_pb2") or missing.startswith(("cloudburst.", "anna.")):
        return "Compare your checkouts and their generated modules with docs/cloudburst.md#what-you-need"
    return f"Install that library into {sys.executable}"


def _module(name: str) -> Any:
    return import_module(f"cloudburst.server.{name}")


def _check_version() -> None:
    """Refuse another version. Only a checkout names its version, in ``setup.py``."""
    for package in import_module("cloudburst").__path__:
        setup = Path(package).parent / "setup.py"
        text = setup.read_text(encoding="utf-8") if setup.is_file() else ""
        found = re.search(r"""\bversion\s*=\s*['"]([^'"]+)""", text)
        if found and found[1] != patches.VERSION:
            raise UnknownCloudburst(f"{setup} has the version {found[1]}, but {patches.KNOWN}")
