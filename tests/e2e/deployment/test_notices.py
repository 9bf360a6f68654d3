"""THIRD-PARTY-NOTICES describes today's program. `scripts/packaging/notices` writes it."""

from __future__ import annotations

import re
import subprocess

from manifests import CLUSTER, ROOT, program

NOTICES = (ROOT / "THIRD-PARTY-NOTICES").read_text()
WORDS = " ".join(NOTICES.split())


def test_each_crate_of_the_program_has_a_licence() -> None:
    options = ["--locked", "--all-features", "--edges=normal,build", "--prefix=none"]
    tree = subprocess.check_output([program("cargo"), "tree", *options], cwd=ROOT, text=True)
    # Our own crates have a path in brackets.
    crates = {line.split()[0] for line in tree.splitlines() if "(/" not in line}
    named = {
        name for names in re.findall(r"for the crates: (.*?) ---", WORDS) for name in names.split(", ")
    }
    assert "zeromq-src" in crates
    assert crates - named == set(), "run scripts/packaging/notices"


def test_libzmq_has_its_licence_and_our_changes() -> None:
    assert NOTICES.startswith((ROOT / "scripts/packaging/licences/preface.txt").read_text())
    (version,) = re.findall(r'"zeromq-src"\nversion = ".*\+(.*)"', (ROOT / "Cargo.lock").read_text())
    assert f"contains libzmq {version}," in WORDS
    for title in (
        "GNU LESSER GENERAL PUBLIC LICENSE",
        "GNU GENERAL PUBLIC LICENSE",
        "SPECIAL EXCEPTION",
    ):
        assert title in WORDS
    objects = r"\b\w+\.o\b"
    altered = set(re.findall(objects, (ROOT / "crates/network/transport/build.rs").read_text()))
    assert len(altered) == 3
    assert set(re.findall(objects, NOTICES)) == altered


def test_the_other_c_libraries_have_their_notices() -> None:
    for holder in ("Microsoft Corporation, Daan Leijen", "Lua.org, PUC-Rio", "WIDE Project"):
        assert holder in WORDS


def test_the_image_has_the_notices() -> None:
    last_stage = (CLUSTER / "Dockerfile").read_text().rpartition("\nFROM ")[2]
    assert "\nCOPY THIRD-PARTY-NOTICES /usr/share/doc/aft-sidecar/" in last_stage
