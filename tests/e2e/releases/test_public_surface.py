"""`tests/public-surface.txt` is a snapshot of the public names, so that each change shows in a diff."""

from __future__ import annotations

import surface
from daemon import BINARY
from releases import ROOT


def test_the_list_has_exactly_the_names_of_the_product():
    found, listed = surface.lines(ROOT, BINARY), surface.listed()
    changes = [f"+ {line}" for line in sorted(found - listed)]
    changes += [f"- {line}" for line in sorted(listed - found)]
    advice = (
        "Run scripts/generators/update-surface. "
        "If the last release's manual shows a removed name, give its upgrade step in CHANGELOG.md."
    )
    assert not changes, "\n".join([advice, *changes])
