"""The page of a Cloudburst scheduler, in a real browser."""

import os
from pathlib import Path

import pytest
from playwright.sync_api import expect

from cloudburst_cluster import PATIENCE_S, Installation, gate, running
from daemon import until
from ports import free_port
from test_page import browser  # noqa: F401

pytestmark = pytest.mark.own_network
MARKUP = '"><img src=x onerror=alert(1)><script>alert(2)</script>&amp;'


def test_the_page_leads_to_the_story_of_a_call_and_shows_markup_as_text(browser, tmp_path):  # noqa: F811
    admin = f"127.0.0.1:{free_port()}"
    with running(Installation(), of_scheduler=["--admin", admin]) as cloudburst:
        name = cloudburst.function(MARKUP)
        failed = cloudburst.single([["raise", MARKUP]], name=name, response_key=MARKUP)
        cloudburst.result(failed)
        slow = cloudburst.single(gate(tmp_path))
        until(lambda: any(one["runs"] for one in cloudburst.calls()["executors"]), PATIENCE_S)
        page = browser.new_page()
        problems = []
        page.on("dialog", lambda dialog: problems.append(dialog.message))
        page.on("console", lambda message: problems.append(message.text))

        page.goto(f"http://{admin}/")
        expect(page.get_by_role("cell", name=f"{MARKUP} (function)").first).to_be_visible()
        expect(page.get_by_role("cell", name="has been running for")).to_be_visible()
        assert_accessible(page)
        page.get_by_role("link", name=failed).click()
        expect(page.get_by_role("heading", name=f"Call {failed}")).to_be_visible()
        expect(page.locator("pre")).to_contain_text(f"ValueError: {MARKUP}")
        page.get_by_role("textbox").fill(MARKUP)
        page.get_by_role("button", name="Look up call").click()
        expect(page.get_by_role("row", name=f"output key {MARKUP}")).to_be_visible()
        expect(page.get_by_role("textbox")).to_have_value(MARKUP)
        assert page.locator("img, script").count() == 0
        assert_accessible(page)

        page.get_by_role("textbox").fill(slow)
        page.get_by_role("button", name="Look up call").click()
        expect(page.get_by_role("row", name="state running")).to_be_visible()
        assert problems == []


def assert_accessible(page):
    checker = os.environ.get("AFT_TEST_AXE")
    if checker:
        page.evaluate(Path(checker).read_text())
        for scheme in ("dark", "light"):
            page.emulate_media(color_scheme=scheme)
            violations = page.evaluate("axe.run().then((found) => found.violations)")
            assert [(one["id"], node["html"]) for one in violations for node in one["nodes"]] == []
