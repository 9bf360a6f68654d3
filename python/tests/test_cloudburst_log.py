"""The log of an executor's main loop has the lines that `logging` would write."""

import logging
import re

from aft_cloudburst._loop_log import LoopLog


def test_the_lines_keep_their_form_and_obey_the_level(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(logging, "root", logging.RootLogger(logging.WARNING))
        log = LoopLog()
        log.basicConfig(filename=tmp_path / "log", level=log.INFO, format="%(asctime)s %(message)s")
        log.info("100% of a")
        log.info("100%% of %s", "a")
        logging.root.handlers[0].setLevel(logging.WARNING)
        log.info("hidden")
        logging.root.handlers[0].close()
    assert (
        re.sub(r"\d", "0", (tmp_path / "log").read_text()) == "0000-00-00 00:00:00,000 000% of a\n" * 2
    )
