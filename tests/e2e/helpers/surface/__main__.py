"""Updates the list. `scripts/generators/update-surface` runs this."""

from daemon import BINARY
from releases import ROOT
from surface import update

update(ROOT, BINARY)
