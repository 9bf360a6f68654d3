"""`scripts/packaging/package` with the program under test: what is packed can be installed and used."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

from daemon import BINARY
from manifests import ROOT, program
from pages import blocks_of

NOTICES = (ROOT / "THIRD-PARTY-NOTICES").read_bytes()
PACKED_NOTICES = "share/doc/aft-sidecar/THIRD-PARTY-NOTICES"


def output(*command: str | Path, cwd: Path | None = None) -> str:
    ended = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def pack(out: Path) -> str:
    """Compression would take most of the time."""
    script = ROOT / "scripts/packaging/package"
    return output(sys.executable, script, "--compression", "0", BINARY, out, "--", "--all-features")


def test_the_packages_work_and_are_reproducible(place: Path) -> None:
    """One test, because each process of a parallel run would pack again."""
    for name in ("cargo", "objcopy", "dpkg-shlibdeps"):
        program(name)
    out = place / "out"
    sums = pack(out)
    assert len(sums.splitlines()) == 6
    output("sha256sum", "--check", "SHA256SUMS", cwd=out)
    check_archive(out, place / "archive")
    check_wheels(out, place / "wheel")
    check_first_example(place / "wheel")
    check_layer(out)
    check_debian_package(out, place / "root")
    check_sbom(out)
    assert pack(place / "again") == sums


def check_archive(out: Path, prefix: Path) -> None:
    (archive,) = out.glob("*.tar.gz")
    with tarfile.open(archive) as opened:
        assert all(entry.uid == 0 and entry.mode & 0o4 for entry in opened), (
            "all users can read the files"
        )
    prefix.mkdir()
    output("tar", "-xf", archive, "--strip-components=1", "-C", prefix)
    assert output(prefix / "bin/aft", "--version").startswith("aft ")
    assert ".symtab" not in output("readelf", "--sections", prefix / "bin/aft")
    assert (prefix / "share/man/man1/aft-sidecar.1.gz").exists()
    assert (prefix / "share/bash-completion/completions/aft").exists()
    assert (prefix / PACKED_NOTICES).read_bytes() == NOTICES


def check_wheels(out: Path, target: Path) -> None:
    """Follow the quick start of the manual with the installed wheel, and run the bank."""
    assert len(list(out.glob("aft_sidecar-*-py3-none-any.whl"))) == 1
    pip = (sys.executable, "-m", "pip", "install", "--no-index", "--no-deps", "--no-compile")
    # pip must prefer the wheel with the program.
    output(*pip, "--find-links", out, "--target", target, "aft-sidecar")
    path = f"{target}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "PYTHONPATH": str(target), "TMPDIR": str(target)}
    environment |= {"AFT_ADMIN": "127.0.0.1:0", "AFT_IPC_DIR": ""}
    manual = (ROOT / "docs/install.md").read_text()
    (lines,) = re.findall(r"```sh\n(pip install aft_sidecar.*?)```", manual, re.DOTALL)
    _, start, use = lines.splitlines()
    command = ["sh", "-c", f"exec {start}"]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as dev:
        try:
            assert dev.stdout
            export = dev.stdout.readline()
            assert dev.stdout.readline().startswith("ready")
            script = f"set -e; {export}{use}\npython -c 'import aft; print(aft.__file__)'"
            script += "\npython bank.py --transfers 20 >&2"
            shutil.copy(ROOT / "python/examples/bank.py", out)
            said = subprocess.check_output(["sh", "-c", script], env=environment, cwd=out, text=True)
        finally:
            dev.kill()
    assert said.split() == ["90", "110", str(target / "aft/__init__.py")]
    assert (target / "aft_cloudburst/__main__.py").exists()
    assert (target / "aft_cloudburst/_runner/command.py").exists()
    assert (target / "aft/py.typed").exists()
    (notices,) = target.glob("*.dist-info/licenses/THIRD-PARTY-NOTICES")
    assert notices.read_bytes() == NOTICES


def check_first_example(target: Path) -> None:
    """The client finds the program of its wheel, without the `PATH`."""
    example = next(block.text for block in blocks_of("README.md") if "aft.start" in block.text)
    command = [sys.executable, "-c", example]
    said = subprocess.check_output(command, env={"PYTHONPATH": str(target)}, cwd=target, text=True)
    assert said == "None\n30\n"


def check_layer(out: Path) -> None:
    (path,) = out.glob("*-layer.zip")
    with zipfile.ZipFile(path) as layer, layer.open("bin/aft") as packed:
        assert packed.read(4) == b"\x7fELF"
        assert layer.getinfo("bin/aft").external_attr >> 16 & 0o777 == 0o755
        assert layer.read(PACKED_NOTICES) == NOTICES


def check_debian_package(out: Path, root: Path) -> None:
    (package,) = out.glob("*.deb")
    assert "libc6 (>= " in output("dpkg-deb", "--field", package, "Depends")
    output("dpkg-deb", "--extract", package, root)
    assert (root / "usr" / PACKED_NOTICES).read_bytes() == NOTICES
    effective = output(
        root / "usr/bin/aft", "sidecar", "--print-config", "--config", root / "etc/aft/aft.toml"
    )
    assert 'ipc-dir = "/run/aft"' in effective
    if Path("/usr/bin/systemd-analyze").exists():
        unit = (
            (root / "lib/systemd/system/aft.service")
            .read_text()
            .replace("/usr/bin/", f"{root}/usr/bin/")
        )
        # A slim system has no /bin/kill.
        (root / "aft.service").write_text(unit.replace("/bin/kill", "/bin/echo"))
        command = ["systemd-analyze", "verify", "--man=no", str(root / "aft.service")]
        # An unknown setting is only a warning.
        verdict = subprocess.check_output(command, stderr=subprocess.STDOUT, text=True)
        assert "aft.service" not in verdict


def check_sbom(out: Path) -> None:
    (path,) = out.glob("*.cdx.json")
    components = {one["name"]: one for one in json.loads(path.read_text())["components"]}
    assert {"aft-node", "aws-sdk-dynamodb", "zeromq-src"} <= components.keys()
    assert "LGPL" in components["libzmq"]["licenses"][0]["license"]["name"]
    assert "proptest" not in components, "tests are not a part of the program"
    assert components["fjall"]["hashes"][0]["content"] in (ROOT / "Cargo.lock").read_text()


def test_both_python_packages_describe_the_same_client() -> None:
    tomllib = pytest.importorskip("tomllib", reason="Python 3.11 reads TOML")
    whole, client = (
        tomllib.loads((folder / "pyproject.toml").read_text())["project"]
        for folder in (ROOT, ROOT / "python")
    )
    for field in ("name", "version", "requires-python", "dependencies", "entry-points"):
        assert whole[field] == client[field], field
    extras = client["optional-dependencies"]
    for_users = extras.keys() - {"checks", "dev", "release"}
    assert whole["optional-dependencies"] == {name: extras[name] for name in for_users}


def test_another_program_is_not_packed(place: Path) -> None:
    command = [sys.executable, str(ROOT / "scripts/packaging/package"), sys.executable, str(place)]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (ended.returncode, list(place.iterdir())) == (1, [])
    assert "but this tree is aft" in ended.stderr


def test_a_program_that_needs_a_newer_glibc_is_not_packed(place: Path) -> None:
    """A small program in C keeps this test short."""
    for name in ("cargo", "cc", "objcopy"):
        program(name)
    version = output(BINARY, "--version").strip()
    (place / "aft.c").write_text(
        "#include <stdio.h>\n#include <sys/random.h>\n#include <sys/stat.h>\n"
        "int main(int count, char **words) {\n"
        "    if (count > 2 && words[1][0] == 'm') mkdir(words[2], 0700);\n"
        f'    puts("{version}");\n'
        "    return getentropy(&count, 1);\n}\n"
    )
    output("cc", "-o", "aft", "aft.c", cwd=place)
    command = [sys.executable, str(ROOT / "scripts/packaging/package"), "--glibc", "2.17", "aft", "out"]
    ended = subprocess.run(command, cwd=place, capture_output=True, text=True, check=False)
    assert (ended.returncode, list(place.glob("out/*manylinux*"))) == (1, [])
    assert "manylinux_2_17" in ended.stderr
    assert "GLIBC_2." in ended.stderr
