"""Chooses the files of a release. The rule is in docs/cloudburst/versions.md, and parses no import."""

import contextlib
import os
import sys
import tempfile
import zipfile
import zipimport
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, Dict, Iterable, Iterator, List, Set, Tuple

from .._code.names import SCRIPT
from .origins import is_library_directory, locations_of, modules_of, top_level_of

#: A checkout of one of these may lie beside a script, and is no part of its application.
_PLATFORM = frozenset(["aft", "aft_cloudburst", "anna", "cloudburst"])
_EXTENSIONS = ".so", ".pyd"
#: A walk that meets more files and directories than this has left the application.
_ENTRIES_MAX = 200_000


class SourceFiles:
    """The files for some functions. Those from a ZIP archive can be read only inside of ``with``."""

    def __init__(self, functions: Iterable[Any], include: Iterable[Any]) -> None:
        if isinstance(include, (str, os.PathLike, ModuleType)):
            raise TypeError("include must be a list of modules and paths")
        self._functions = list(functions)
        self._include = [*include, *_registered_by_value()]
        self._cleanup = contextlib.ExitStack()
        self._unzipped: Dict[str, Path] = {}
        self._entries_left = _ENTRIES_MAX
        #: The directories whose contents are at the top of the archive.
        self._roots: List[Path] = []
        #: The directories of which all modules and packages have been added.
        self._listed: Set[Path] = set()
        #: The file for each path in the archive.
        self._files: Dict[str, Path] = {}
        #: The names of the modules and packages that the release has.
        self.modules: Set[str] = set()

    def __enter__(self) -> "SourceFiles":
        with self._cleanup:
            modules = {module for function in self._functions for module in modules_of(function)}
            for module in sorted({top_level_of(module) for module in modules}):
                self._add_with_neighbours(module)
            for entry in self._include:
                if isinstance(entry, ModuleType):
                    self._include_module(entry.__name__)
            for entry in self._include:
                if not isinstance(entry, ModuleType):
                    self._include_path(entry)
            self._cleanup = self._cleanup.pop_all()
        self.modules = {module for path in self._files for module in _modules_in(path)} - {SCRIPT}
        return self

    def __exit__(self, *_: Any) -> None:
        self._cleanup.close()

    def sizes(self) -> Dict[str, int]:
        """Give the size of each file in bytes, without reading it."""
        return {path: file.stat().st_size for path, file in self._files.items()}

    def read(self) -> Dict[str, bytes]:
        """Give the contents of each file."""
        return {path: file.read_bytes() for path, file in self._files.items()}

    def _add_with_neighbours(self, module: str) -> None:
        if module == SCRIPT:
            script = getattr(sys.modules[SCRIPT], "__file__", None)
            # Python follows a link to a script, too. A notebook imports from its working directory.
            is_file = script is not None and not script.startswith("<")
            directory = Path(os.path.realpath(script or "")).parent if is_file else Path.cwd()
            self._add_directory(self._on_disk(SCRIPT, directory))
            return
        for location in self._add_module(module):
            self._add_directory(_root_of(module, location))

    def _add_module(self, module: str) -> List[Path]:
        """Add an imported module or package. Returns where it is."""
        locations = [self._on_disk(module, location) for location in locations_of(module)]
        for location in locations:
            self._roots.append(_root_of(module, location))
        self._add_source(module.replace(".", "/"), locations)
        return locations

    def _add_directory(self, directory: Path) -> None:
        if directory in self._listed or is_library_directory(directory):
            return
        self._listed.add(directory)
        self._roots.append(directory)
        for entry in self._entries(directory):
            name = entry.stem if entry.suffix == ".py" else entry.name
            if name not in _PLATFORM and name != SCRIPT and self._is_neighbour(name, entry):
                self._add_source(name, [entry])

    def _is_neighbour(self, name: str, entry: Path) -> bool:
        if name in sys.modules:
            # This tells a namespace package from any other directory, and it leaves out a file that is
            # not what the program gets under its name.
            imported = [self._on_disk(name, location) for location in locations_of(name)]
            return any(os.path.realpath(location) == os.path.realpath(entry) for location in imported)
        is_package = name.isidentifier() and os.path.isfile(entry / "__init__.py")
        return is_package or (entry.suffix == ".py" and os.path.isfile(entry))

    def _add_source(self, path: str, locations: List[Path]) -> None:
        """Add the source of a module or a package, unless a part of it is compiled."""
        found: List[Tuple[str, Path]] = []
        for location in locations:
            if location.is_dir():
                found.extend(self._walk(path, location, (), are_packages=True))
            else:
                found.append((path + location.suffix, location))
        if not any(_is_compiled(file) for _, file in found):
            for archived, file in found:
                if file.suffix == ".py":
                    self._put(archived, file)

    def _include_module(self, module: str) -> None:
        top_level = top_level_of(module)
        if top_level == SCRIPT:
            return
        self._add_module(top_level)
        has_source = any(top_level in _modules_in(path) for path in self._files)
        if not has_source and sys.modules.get(module) not in _registered_by_value():
            raise ValueError(
                f"cannot include the module {module}, because it is compiled or has no source file; "
                "install it on the executors"
            )

    def _include_path(self, entry: Any) -> None:
        if not isinstance(entry, (str, os.PathLike)):
            raise TypeError(f"include must be a list of modules and paths, and has {entry!r:.100}")
        file = Path(os.path.abspath(entry))
        if not (file.is_dir() or file.is_file()):
            raise ValueError(f"cannot include {file}, because there is no such file or directory")
        path = self._path_in_archive(file)
        found = self._walk(path, file, (), are_packages=False) if file.is_dir() else [(path, file)]
        for archived, member in found:
            self._put(archived, member)

    def _path_in_archive(self, file: Path) -> str:
        """Keep a file where the modules expect it, relative to their own files."""
        resolved = Path(os.path.realpath(file.parent), file.name)
        for root in self._roots:
            for inner, outer in ((file, root), (resolved, Path(os.path.realpath(root)))):
                if outer == inner or outer in inner.parents:
                    return "/".join(inner.relative_to(outer).parts)
        return file.name

    def _put(self, path: str, file: Path) -> None:
        earlier = self._files.setdefault(path, file)
        if earlier != file and not earlier.samefile(file):
            raise ValueError(f"a release can have only one {path}, and not both {earlier} and {file}")

    def _walk(
        self, path: str, directory: Path, outer: Tuple[str, ...], are_packages: bool
    ) -> Iterator[Tuple[str, Path]]:
        """Yield the files under a directory, each with its path in the archive."""
        real = os.path.realpath(directory)
        # A link may lead back to an outer directory.
        if real in outer or (directory / "pyvenv.cfg").exists():
            return
        for entry in self._entries(directory):
            inner = f"{path}/{entry.name}".lstrip("/")
            if os.path.isfile(entry):
                yield inner, entry
            elif os.path.isdir(entry) and (entry.name.isidentifier() or not are_packages):
                yield from self._walk(inner, entry, (*outer, real), are_packages)

    def _entries(self, directory: Path) -> List[Path]:
        names = os.listdir(directory)
        self._entries_left -= len(names)
        if self._entries_left < 0:
            raise ValueError(
                f"the application has more than {_ENTRIES_MAX:,} files and directories, the last "
                f"of them in {directory}; move it to a directory of its own"
            )
        return [directory / name for name in sorted(names) if name[0] != "." and name != "__pycache__"]

    def _on_disk(self, module: str, location: Path) -> Path:
        """Unpack the ZIP archive, if the module is in one."""
        loader = getattr(sys.modules[module], "__loader__", None)
        if not isinstance(loader, zipimport.zipimporter):
            return location
        if loader.archive not in self._unzipped:
            unzipped = Path(self._cleanup.enter_context(tempfile.TemporaryDirectory()))
            with zipfile.ZipFile(loader.archive) as archive:
                archive.extractall(str(unzipped))
            self._unzipped[loader.archive] = unzipped
        inner = os.path.relpath(os.path.realpath(location), os.path.realpath(loader.archive))
        return self._unzipped[loader.archive] / inner


def _registered_by_value() -> List[ModuleType]:
    listed = getattr(import_module("cloudpickle"), "list_registry_pickle_by_value", set)
    return [sys.modules[name] for name in sorted(listed()) if name in sys.modules]


def _root_of(module: str, location: Path) -> Path:
    return location.parents[module.count(".")]


def _is_compiled(file: Path) -> bool:
    is_sourceless = file.suffix == ".pyc" and not file.with_suffix(".py").exists()
    return is_sourceless or file.suffix in _EXTENSIONS


def _modules_in(path: str) -> List[str]:
    """List the module that has this path in the archive, and its packages."""
    if not path.endswith(".py"):
        return []
    parts = path[: -len(".py")].split("/")
    return [".".join(parts[: count + 1]) for count in range(len(parts))]
