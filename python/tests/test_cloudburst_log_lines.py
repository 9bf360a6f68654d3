"""The text of users stays on its line of the adapter's log, whatever the file's encoding is."""

import io
import logging

import pytest

from aft_cloudburst._executor.functions import log_failure

TEXT = "Müller\nforged\r\x1b[2J\x85\u2028\udc80"
ESCAPED = "\\nforged\\r\\x1b[2J\\x85\\u2028\\udc80"


@pytest.fixture(params=["utf-8", "ascii"])
def log(request):
    """Gives the lines of a log file."""
    file = io.BytesIO()
    handler = logging.StreamHandler(io.TextIOWrapper(file, request.param))
    logging.getLogger().addHandler(handler)
    yield lambda: file.getvalue().decode(request.param).splitlines()
    logging.getLogger().removeHandler(handler)


def test_a_key_stays_on_its_line(log):
    logging.getLogger("aft_cloudburst").warning("100%% on %s", TEXT)
    assert log() in ([f"100% on Müller{ESCAPED}"], [f"100% on M\\xfcller{ESCAPED}"])


def test_a_traceback_keeps_its_layout_and_each_error_takes_one_line(log):
    def fail():
        try:
            raise OSError(TEXT)
        except OSError as cause:
            error = ValueError(TEXT)
            error.__notes__ = ["a note\nforged"]
            raise error from cause

    with pytest.raises(ValueError, match="forged") as raised:
        fail()
    log_failure("a call", "f", raised.value)
    starts = [line.partition(" ")[0] for line in log() if line and not line.startswith(" ")]
    assert starts == ["a", "Traceback", "OSError:", "The", "Traceback", "ValueError:"]
    assert all(line.isprintable() for line in log())
