"""The public surface only grows. `tests/public-surface.txt` lists it."""

from __future__ import annotations

import hashlib

import pytest

import surface
from daemon import BINARY
from releases import RELEASES, ROOT, extract, git
from surface import crates, signatures

LISTED = surface.parse(surface.LIST.read_text())
#: These releases are older than the list. Each value is a hash of the lines that the release has added.
DIGESTS = {"0.1.0": "8fdfd7f246b6b10b", "0.2.0": "8ce0fdd235608a7a"}
#: The lists of the releases have these scripts of contributors. No page promises them.
NOT_PUBLIC = {
    "0.1.0": "bench/client.py bench/plot_soak.py bench/run.sh",
    "0.2.0": "bench/compare.py bench/figures.py bench/pictures.py bench/rig.py bench/rivals.py "
    "campaign check-release check-rust-version check-words compare fuzz generate-grpc "
    "mutants package site",
    "0.3.0": "built-cargo check-files check-skips lint typescript update-surface",
    "0.4.0": "unprivileged",
    "0.5.0": "optimize workers zig",
}


@pytest.fixture(scope="module")
def product():
    return surface.Product(ROOT, BINARY)


def test_the_product_keeps_each_listed_line(product):
    gone = [f"{version} {line}" for line, version in LISTED.items() if not product.keeps(line)]
    advice = "Restore the lines of a release. scripts/generators/update-surface drops the other lines."
    assert not gone, "\n".join(["The product has lost these lines:", *gone, advice])


def test_the_list_has_each_line_of_the_product(product):
    new = sorted(product.lines - LISTED.keys())
    assert not new, "\n".join(
        ["Run scripts/generators/update-surface, and commit these new lines:", *new]
    )


@pytest.mark.parametrize("version", RELEASES)
def test_the_list_keeps_each_line_of_a_release(version):
    advice = f"Lines of {version} have changed: see git log -p tests/public-surface.txt"
    listed = LISTED | {
        f"script scripts/{name}": first for first, names in NOT_PUBLIC.items() for name in names.split()
    }
    if version in DIGESTS:
        lines = sorted(line for line, first in listed.items() if first == version)
        assert hashlib.sha256("\n".join(lines).encode()).hexdigest()[:16] == DIGESTS[version], advice
    else:
        released = git("show", f"{RELEASES[version]}:tests/public-surface.txt").decode()
        assert not surface.parse(released).items() - listed.items(), advice


def crates_of(version, place):
    return extract(version, place / version, "crates/client", "crates/storage", "crates/messages")


def grown_types(old_root, new_root):
    old, new = crates.closed_types(old_root), crates.closed_types(new_root)
    return {name for name in old if name not in new or new[name] - old[name]}


def test_no_rust_type_gets_a_member_that_programs_must_name(place):
    assert not grown_types(crates_of(list(RELEASES)[-1], place), ROOT)


def test_the_types_that_have_grown_in_release_0_6_0_are_noticed(place):
    grown = grown_types(crates_of("0.5.0", place), crates_of("0.6.0", place))
    in_notes = {"PlainValue", "SnapshotItem", "StorageError", "GroupStatus"}
    assert {name.split()[1] for name in grown} == in_notes


@pytest.mark.parametrize(
    "line",
    [
        "command aft sidecar --no-such-flag",
        "command aft sidecar --storage=no-such-store",
        "command aft bench no-such-command",
        "python aft.Client.no_such_method()",
        "python aft.Client.get(key, no_such_argument=...)",
        "metric aft_no_such_metric",
    ],
)
def test_a_line_that_the_product_lacks_is_noticed(product, line):
    assert not product.keeps(line)


@pytest.mark.parametrize(
    ("new", "is_accepted"),
    [
        ("f(a, b=..., c=..., *, d=..., e=...)", True),
        ("f(a=..., b=..., d=...)", True),
        ("f(a, b=..., **options)", True),
        ("f(a, b, *, d=...)", False),
        ("f(a, b=..., *, d=..., e)", False),
        ("f(a, *, b=..., d=...)", False),
        ("f(a, c=..., b=..., *, d=...)", False),
        ("f(a, /, b=..., *, d=...)", False),
        ("f(renamed, b=..., *, d=...)", False),
        ("f(a, b=...)", False),
    ],
)
def test_a_signature_may_only_take_more_calls(new, is_accepted):
    assert signatures.accepts(new, "f(a, b=..., *, d=...)") == is_accepted
