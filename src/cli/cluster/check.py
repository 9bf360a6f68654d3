"""Finds all that keeps a Python from running executors and Cloudburst's client, for `aft cluster up`.

The arguments are the release of `aft`, and the checkout if the user has named one. The last line of the
output is the result as JSON. The program must work without the adapter and its libraries, and on 3.6.
"""

# ruff: noqa: UP006, UP035, UP045

import json
import re
import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from shlex import quote
from typing import Iterator, List, NamedTuple, Optional, Set

#: The libraries of the executors.
LIBRARIES = {"cloudpickle", "google.protobuf", "zmq"}
#: The packages whose name differs from that of their module.
PACKAGES = {"google.protobuf": "protobuf", "yaml": "PyYAML", "zmq": "pyzmq"}
#: Begins the remedies that install a package. A user must be able to paste them into a shell.
PIP_INSTALL = f"{quote(sys.executable)} -m pip install"
IMPORT = re.compile(r"^(?:from ([\w.]+) import |import ([\w.]+)(?: as \w+)?\s*$)", re.MULTILINE)


class Project(NamedTuple):
    """Cloudburst or Anna's client."""

    title: str
    package: str
    #: The files that a client loads, relative to the package.
    sources: List[str]
    #: The folder of the generated modules, and the checkout, relative to the package.
    generated: str
    checkout: str
    #: The project's own command that generates them. It runs in the folder above the package.
    generator: str


CLOUDBURST = Project(
    title="Cloudburst",
    package="cloudburst",
    sources=["client/client.py", "server/utils.py", "shared/*.py"],
    generated="shared/proto",
    checkout="..",
    generator="bash scripts/build.sh",
)
ANNA = Project(
    title="Anna's client",
    package="anna",
    sources=["*.py"],
    generated=".",
    checkout="../../..",
    generator="bash compile.sh",
)


def folder_of(package: str) -> Optional[Path]:
    """Find a package. A mere directory of that name, such as a checkout, does not count."""
    spec = find_spec(package)
    return Path(spec.origin).parent if spec and spec.origin and spec.origin.endswith(".py") else None


def imports_of(files: Iterator[Path]) -> Set[str]:
    """Name the modules that files import when they are loaded."""
    texts = (file.read_text(errors="replace") for file in files)
    return {first or second for text in texts for first, second in IMPORT.findall(text)}


def needs_of(project: Project, folder: Path) -> Set[str]:
    """Name the modules that a project imports. Its code says that best, whatever its branch is."""
    files = (file for pattern in project.sources for file in folder.glob(pattern))
    return imports_of(file for file in files if not file.stem.endswith("_pb2"))


def check_generated(project: Project, folder: Path, needs: Set[str]) -> Iterator[str]:
    """Name what is wrong with the generated modules of a project, and with their sources."""
    place = (folder / project.generated).resolve()
    own = {name for name in needs if name.startswith(f"{project.package}.") and name.endswith("_pb2")}
    files = sorted(f"{name.rpartition('.')[2]}.py" for name in own)
    absent = [name for name in files if not (place / name).is_file()]
    remedy = f"install protoc, and run `{project.generator}` in {quote(str(folder.parent))}"
    if absent:
        checkout = (folder / project.checkout).resolve()
        if not list(checkout.glob("common/proto/*.proto")):
            yield (
                f"the submodule common of {project.title}, which has the .proto files: "
                f"run `git submodule update --init` in {quote(str(checkout))}"
            )
        yield f"the generated modules of {project.title} ({', '.join(absent)} in {place}): {remedy}"
    elif any(re.fullmatch(r"\w+_pb2", name) for name in imports_of(place.glob("*_pb2.py"))):
        yield f"relative imports in the generated modules of {project.title}, in {place}: {remedy}"


def check_libraries(needs: Set[str]) -> Iterator[str]:
    """Name the libraries that cannot be imported."""
    modules = LIBRARIES | {name.partition(".")[0] for name in needs}
    absent = []
    for name in sorted(modules - {"", "google", CLOUDBURST.package, ANNA.package}):
        package = PACKAGES.get(name, name)
        try:
            import_module(name)
        except Exception as error:
            if isinstance(error, ModuleNotFoundError) and error.name in (name, name.partition(".")[0]):
                absent.append(package)
            else:
                yield (
                    f"a working {package}, whose import fails with {error!r}: "
                    f"run `{PIP_INSTALL} --upgrade {package}`"
                )
    if absent:
        names = " ".join(absent)
        yield f"libraries ({', '.join(absent)}): run `{PIP_INSTALL} {names}`"


def check_adapter(release: str) -> Iterator[str]:
    """Name the adapter unless Python finds that of this release."""
    folder = folder_of("aft_cloudburst")
    remedy = f"run `{PIP_INSTALL} ./python/aft_cloudburst` in the source of aft {release}"
    if folder is None:
        yield f"the adapter aft_cloudburst, which is neither beside aft nor in this Python: {remedy}"
        return
    version = folder / "_version.py"
    if not version.is_file() or f'VERSION = "{release}"' not in version.read_text():
        yield f"the adapter of release {release}, since {folder} is of another one: {remedy}"


def check_client(checkout: str) -> Iterator[str]:
    """Name what the clients of Cloudburst and Anna lack, without importing them."""
    folders = {project.package: folder_of(project.package) for project in (CLOUDBURST, ANNA)}
    if not Path(checkout, "cloudburst/client").is_dir():
        folders[CLOUDBURST.package] = None
        yield f"Cloudburst, since {checkout} has no folder cloudburst/client: name its checkout's root"
    if folders[ANNA.package] is None:
        yield (
            "Anna's Python client (the package anna), which is part of Anna's repository: "
            "add the folder client/python of Anna's checkout to PYTHONPATH"
        )
    needs: Set[str] = set()
    for project in (CLOUDBURST, ANNA):
        folder = folders[project.package]
        if folder is not None:
            own = needs_of(project, folder)
            needs |= own
            yield from check_generated(project, folder, own)
    yield from check_libraries(needs)


def load_client() -> Iterator[str]:
    """Import Cloudburst's client as a program does, and name what that lacks."""
    try:
        import_module("aft_cloudburst")
        import_module("cloudburst.client.client")
    except Exception as error:
        yield f"a supported Cloudburst whose generated modules fit its protobuf: {error}"


def main() -> None:
    """Print the result."""
    # The executors have another working directory.
    sys.path[:] = filter(None, sys.path)
    release, checkout = [*sys.argv[1:], ""][:2]
    missing = [
        *(check_client(checkout) if checkout else check_libraries(set())),
        *check_adapter(release),
    ]
    if checkout and not missing:
        missing += load_client()
    print("\n" + json.dumps({"python": sys.executable, "missing": missing}))


if __name__ == "__main__":
    main()
