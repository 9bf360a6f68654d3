"""A property-based tester makes requests from /openapi.json, and checks the responses against it."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from daemon import Daemon

PROGRAM = Path(sys.executable).with_name("schemathesis")
#: For a longer search: AFT_OPENAPI_EXAMPLES=500 AFT_OPENAPI_SEED=7
EXAMPLES = os.environ.get("AFT_OPENAPI_EXAMPLES", "5")
SEED = os.environ.get("AFT_OPENAPI_SEED", "1")
#: 503 and 504 are answers, too: the sidecar is slow, or a transaction of the id still runs.
SETTINGS = '[checks.not_a_server_error]\nexpected-statuses = ["2xx", "3xx", "4xx", "503", "504"]'
CHECKS = (
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
    "negative_data_rejection",
)


@pytest.mark.skipif(not PROGRAM.exists(), reason="schemathesis is not installed")
def test_the_responses_are_as_described(start: Callable[..., Daemon], place: Path) -> None:
    daemon = start("--storage=memory", "--http=127.0.0.1:0", "--txn-timeout=2s")
    (place / "schemathesis.toml").write_text(SETTINGS)
    options = [f"--checks={','.join(CHECKS)}", f"--max-examples={EXAMPLES}", f"--seed={SEED}"]
    options += [
        "--phases=examples,fuzzing,stateful",
        "--suppress-health-check=all",
        "--request-timeout=120",
        # These routes wait for as long as a request says, or never end.
        "--exclude-path-regex=/(watch|consume|acquire)$",
    ]
    command = [str(PROGRAM), "run", f"{daemon.url('http')}/openapi.json", "--no-color", *options]
    done = subprocess.run(command, cwd=place, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert daemon.counter("aft_transactions_ended_total") > 0
