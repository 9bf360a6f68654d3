"""Packs the source files of a release into an archive, and installs that in a worker."""

import importlib
import io
import os
import sys
import zipfile
from typing import List, Mapping, Set

#: The limit of a release, and so of its files.
BYTES_MAX = 32 << 20
#: A ZIP archive must state a time and a system. With constants, equal files give equal bytes.
_TIME = (1980, 1, 1, 0, 0, 0)
_UNIX = 3
#: The modules that the worker needs to stay what they are.
_RESERVED = frozenset(["__main__", "aft_cloudburst", *sys.builtin_module_names])

_directories: List[str] = []


def pack(files: Mapping[str, bytes]) -> bytes:
    """Make the archive of these files, whose paths have slashes. It is empty if there are none."""
    if not files:
        return b""
    stream = io.BytesIO()
    # There is no compression, because its result depends on the version of zlib.
    with zipfile.ZipFile(stream, "w") as archive:
        for path in sorted(files):
            entry = zipfile.ZipInfo(path, _TIME)
            entry.create_system = _UNIX
            entry.external_attr = 0o644 << 16
            archive.writestr(entry, files[path])
    return stream.getvalue()


def install(archive: bytes, directory: str) -> None:
    """Unpack an archive, and let this process import its modules instead of any installed ones.

    Call this once, before the process has loaded a function.
    """
    directory = os.path.abspath(directory)
    with zipfile.ZipFile(io.BytesIO(archive)) as opened:
        if sum(entry.file_size for entry in opened.infolist()) > BYTES_MAX:
            raise ValueError(f"the source of the release has more than {BYTES_MAX >> 20} MiB")
        # This keeps each path inside of the directory, and makes no links.
        opened.extractall(directory)
        _forget_imports(_top_level_names(opened.namelist()))
    sys.path.insert(0, directory)
    importlib.invalidate_caches()
    _directories.append(directory)


def shorten(traceback: str) -> str:
    """Make the paths of the installed files relative, so that they are those of the application."""
    for directory in _directories:
        traceback = traceback.replace(directory + os.sep, "")
    return traceback


def _top_level_names(paths: List[str]) -> Set[str]:
    """List the modules and regular packages. A namespace package shares its name with installed ones."""
    sources = [path[: -len(".py")].split("/") for path in paths if path.endswith(".py")]
    return {parts[0] for parts in sources if parts[1:] in ([], ["__init__"])}


def _forget_imports(names: Set[str]) -> None:
    """Forget the other modules of these names that the worker has imported, such as `calendar`."""
    shadowed = names - _RESERVED
    for module in [module for module in sys.modules if module.partition(".")[0] in shadowed]:
        del sys.modules[module]
