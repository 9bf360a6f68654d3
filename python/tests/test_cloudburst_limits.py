"""What the adapter concludes from the limits of its sidecar."""

import pytest

from aft_cloudburst._protocol import wire
from aft_cloudburst._protocol.errors import Refused
from aft_cloudburst._sidecar.requests import Sidecar


def test_a_sidecar_that_cannot_commit_sets_is_refused():
    limits = wire.TransactResponse().limits
    limits.features.append("tokens")
    with pytest.raises(Refused, match="upgrade it first"):
        Sidecar("/nowhere").note_limits(limits)
