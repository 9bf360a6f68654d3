"""The page at the admin address, in a real browser."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Literal

import aft
import pytest
from playwright.sync_api import Browser, Locator, Page, expect, sync_playwright

from anna import Server
from cluster import at, on_this_machine
from daemon import Daemon, Served, until
from ports import free_port
from test_overview import VIEWERS_MAX, conflict, request
from test_store_option import line_of, running

#: The checker of accessibility. scripts/setup.sh gets it.
AXE = Path(os.environ.get("AFT_TEST_AXE") or Path(__file__).parents[3] / "target/axe-core/axe.min.js")
QUIET = ["--disable-background-networking", "--disable-component-update", "--disable-quic"]
PATIENCE_MS = 90_000
expect.set_options(timeout=PATIENCE_MS)
# Chromium calls other machines in spite of `QUIET`.
pytestmark = pytest.mark.own_network


@pytest.fixture
def browser() -> Iterator[Browser]:
    chromium = shutil.which("chromium")
    if chromium is None:
        pytest.skip("needs the program chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=chromium, args=QUIET, timeout=PATIENCE_MS)


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """A page whose script must not fail, and which must ask only for itself, its events and lookups."""
    page = browser.new_page(viewport={"width": 1300, "height": 900})
    page.set_default_timeout(PATIENCE_MS)
    faults: list[object] = []
    urls: list[str] = []
    page.on("pageerror", lambda error: faults.append(error))
    page.on("request", lambda asked: urls.append(asked.url))
    yield page
    assert faults == []
    assert [
        url
        for url in urls
        if not re.fullmatch(r"http://127.0.0.1:\d+/(events|(explain|outcome|messages)\?.*)?", url)
    ] == []


@pytest.fixture
def daemon(start: Callable[..., Daemon]) -> Daemon:
    """A transaction stays open while the browser works."""
    return start("--storage=memory", "--txn-timeout=9m")


def show(page: Page, daemon: Served, state: str = "Ready") -> None:
    page.goto(f"http://{daemon.admin_address.replace('0.0.0.0', '127.0.0.1')}/")
    expect(page.get_by_role("status")).to_have_text(state)


def panel(page: Page, title: str) -> Locator:
    return page.get_by_role("region", name=title, exact=True)


def check_accessibility(page: Page) -> None:
    if not AXE.exists():
        pytest.skip("needs axe-core: scripts/test --all gets it")
    page.evaluate(AXE.read_text())
    found = page.evaluate("axe.run().then(({violations}) => violations)")
    assert [(one["id"], one["nodes"][0]["html"]) for one in found] == []


def test_the_page_looks_up_a_key_and_an_id(page: Page, daemon: Daemon) -> None:
    key = "<img src=x> & more"
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.run(lambda txn: txn.put_many({key: b"hush", "bob": b"1"}), id="order-17")
    show(page, daemon)
    found = panel(page, "Result of the lookup")
    for label, text, says in (
        ("Key", key, "written .*order-17.*bob"),
        ("Key", "carol", "No transaction has written"),
        ("Transaction id", "order-18", "No outcome"),
        ("Transaction id", "order-17", f"committed .*{key}"),
    ):
        field = page.get_by_role("textbox", name=label, exact=True)
        field.fill(text)
        field.press("Enter")
        expect(found).to_contain_text(re.compile(says))
        assert "hush" not in found.inner_text()
    assert page.locator("img").count() == 0


def test_the_page_follows_a_sidecar(page: Page, daemon: Daemon) -> None:
    show(page, daemon)
    expect(panel(page, "Oldest running transactions")).to_have_text("No transaction runs.")
    hostile = "<img src=x onerror=throw(1)>" + "long" * 500
    with aft.Client(daemon.ipc, deadline=60) as client, client.transaction(id="order-17"):
        with aft.Client(daemon.ipc, deadline=60) as other:
            conflict(other, hostile)
            until(
                lambda: other.get(hostile) and "<img src=x" in panel(page, "Hot keys").inner_text(), 90
            )
        expect(panel(page, "Oldest running transactions")).to_contain_text(
            re.compile("order-17.*the client")
        )
        expect(panel(page, "Aborts by reason")).to_contain_text("conflict150 %")
        expect(panel(page, "Recent errors")).to_contain_text(
            re.compile("CONFLICT.*Advice: nothing took effect")
        )
        assert page.locator("img").count() == 0

        # A page that opens later has the same history.
        page.reload()
        for period in ("5 minutes", "1 hour"):
            page.get_by_label("Period").select_option(label=period)
            expect(panel(page, "Aborts by reason")).to_contain_text("conflict150 %")
            expect(panel(page, "Transactions per second").locator("rect")).to_have_count(2)
            expect(panel(page, "Requests by duration").locator("rect")).not_to_have_count(0)

        backgrounds = set()
        looks: list[tuple[Literal["light", "dark"], int]] = [("light", 1300), ("dark", 360)]
        for colours, width in looks:
            page.emulate_media(color_scheme=colours)
            page.set_viewport_size({"width": width, "height": 800})
            is_dark = str(colours == "dark").lower()
            expect(page.get_by_role("button", name="Dark")).to_have_attribute("aria-pressed", is_dark)
            backgrounds.add(page.evaluate("getComputedStyle(document.body).backgroundColor"))
            assert page.evaluate("document.documentElement.scrollWidth") <= width
            check_accessibility(page)
        assert len(backgrounds) == 2


def test_the_page_shows_the_groups_of_the_queue(page: Page, daemon: Daemon) -> None:
    show(page, daemon)
    expect(panel(page, "Queue")).to_have_text("No group consumes a topic.")
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.declare_group("orders", "<img src=x>")
        client.run(lambda txn: [txn.emit("orders", b"hush") for _ in range(7)])
    expect(panel(page, "Queue")).to_contain_text("orders<img src=x>7")
    # All users of the machine can reach the page of a daemon, so it has only the sizes of payloads.
    panel(page, "Queue").get_by_role("button").click()
    expect(panel(page, "Messages").get_by_role("cell", name="4 B")).to_have_count(7)
    assert page.locator("img").count() == 0


def test_the_page_shows_what_keeps_jobs_from_running(page: Page, daemon: Daemon) -> None:
    with aft.Client(daemon.ipc, deadline=60) as client:
        worker = aft.Worker(client, "shop")
        worker.cron("@yearly", name="report")(print)
        worker.on("failing", tries=1)(lambda message: {}["long " * 150 + "end"])
        client.put("_aft.cron/shop/report", b'{"rule": "@yearly UTC", "last": 0}')
        client.run(lambda txn: [txn.emit(topic, b"") for topic in ("typo", "idle", "slow", "failing")])
        worker.drain()
        client.declare_group("idle", "shop")
        for _ in client.consume("slow", "shop", job_timeout=2):
            show(page, daemon)
            rows = panel(page, "Queue").get_by_role("row")
            states = {
                "typo": "no group",
                "idle": "no job runs",
                "slow": "1 overdue",
                "cron": "-01-01T00:00:00Z",
            }
            for topic, state in states.items():
                expect(rows.filter(has_text=topic)).to_contain_text(state)
    rows.filter(has_text="failing").click()
    whole = panel(page, "Dead letters").get_by_text("long end")
    expect(whole).to_be_attached()
    expect(whole).to_be_hidden()
    page.locator("summary").click()
    expect(whole).to_be_visible()


def test_the_page_of_a_store_begins_with_the_queue_and_explains_dead_letters(
    page: Page, place: Path
) -> None:
    markup = "<img src=x onerror=throw(1)>"
    store = str(place / "shop")
    with aft.start(store) as client, client.lock(f"leader {markup}"):
        client.declare_group("orders", markup, deliveries_max=1, dead_letter_topic="failed")
        client.run(lambda txn: txn.emit("orders", f"lamp {markup}".encode()))
        for message in client.consume("orders", markup):
            client.fail(message, error=f"no stock {markup}")
        client.run(lambda txn: txn.emit("orders", b"chair"))
        with running("page", "--store", store, "--admin", "127.0.0.1:0") as served:
            page.goto(line_of(served).rpartition("page=")[2])
            expect(panel(page, "Locks")).to_contain_text(f"leader {markup}")
            assert page.locator("h2:visible").all_inner_texts()[:2] == ["Queue", "Locks"]
            expect(panel(page, "Recent errors")).to_contain_text("Dead letters: 1.")
            assert "No error" not in page.inner_text("body")

            # The focus outlasts the updates of the table.
            panel(page, "Queue").get_by_role("button").focus()
            counted = panel(page, "Queue").inner_text()
            until(lambda: panel(page, "Queue").inner_text() != counted, 90)
            page.keyboard.press("Enter")
            dead_letters = panel(page, "Dead letters")
            expect(dead_letters).to_contain_text(f"lamp {markup}no stock {markup}")
            expect(dead_letters).to_contain_text(f":{os.getpid()} after")
            expect(panel(page, "Messages")).to_contain_text("chair")
            assert page.locator("img").count() == 0

            page.get_by_role("button", name="Close").click()
            expect(dead_letters).to_be_hidden()
            client.redrive("orders", markup)
            panel(page, "Queue").get_by_role("cell", name="orders").click()
            expect(dead_letters).to_have_text("The group has no dead letter.")
            expect(panel(page, "Messages")).to_contain_text("lamp")
            page.set_viewport_size({"width": 360, "height": 800})
            assert page.evaluate("document.documentElement.scrollWidth") <= 360
            check_accessibility(page)


def test_the_keyboard_pauses_the_page(page: Page, daemon: Daemon) -> None:
    show(page, daemon)
    for key in ("Tab", "Tab", "Enter"):
        page.keyboard.press(key)
    expect(page.get_by_role("button", name="Freeze view")).to_have_attribute("aria-pressed", "true")
    running = panel(page, "Oldest running transactions")
    with aft.Client(daemon.ipc, deadline=60) as client, client.transaction(id="order-17"):
        until(lambda: page.evaluate("data.overview.transactions.length"), 90)
        expect(running).to_have_text("No transaction runs.")
        page.keyboard.press("Space")
        expect(running).to_contain_text("order-17")


def test_the_page_says_what_is_wrong_and_recovers(
    page: Page, start: Callable[..., Daemon], place: Path
) -> None:
    options = ("--admin", f"127.0.0.1:{free_port()}")
    daemon = start(*options)
    with contextlib.ExitStack() as others:
        for _ in range(VIEWERS_MAX):
            others.enter_context(request(daemon, "/events"))
        show(page, daemon, "Waiting")
        expect(page.get_by_role("alert")).to_contain_text("32 viewers watch this daemon")
    page.reload()
    expect(page.get_by_role("status")).to_have_text("Ready")
    daemon.data.rename(place / "moved")
    expect(page.get_by_role("status")).to_have_text("Not ready")
    expect(page.get_by_role("alert")).to_contain_text("the data directory was moved")
    daemon.kill()
    expect(page.get_by_role("status")).to_have_text("No connection")
    start(*options)
    expect(page.get_by_role("status")).to_have_text("Ready")
    expect(page.get_by_role("alert")).to_be_hidden()


def test_other_machines_need_a_token(page: Page, start: Callable[..., Daemon], place: Path) -> None:
    token = "operator-0123456789abcdef"
    (place / "tokens").write_text(f'[[token]]\nname = "operator"\ntoken = "{token}"\nadmin = true\n')
    page.set_extra_http_headers({"X-Forwarded-For": "10.0.0.7"})
    show(page, start("--admin", "0.0.0.0:0", f"--tokens={place / 'tokens'}"), "Locked")
    for given, state in (("wrong-0123456789abcdef", "Locked"), (token, "Ready")):
        page.get_by_label("Token").fill(given)
        with page.expect_response("**/events"):
            page.keyboard.press("Enter")
        expect(page.get_by_role("status")).to_have_text(state)


def test_the_manager_and_the_balancer_show_the_cluster(
    page: Page, start: Callable[..., Daemon], server: Server, place: Path
) -> None:
    manager_name, balancer_name, *names = (name for name, _ in on_this_machine(4))
    with contextlib.ExitStack() as stack:
        manager = Served(place / "managerlog", ("manager", *at(manager_name)))
        stack.callback(manager.kill)
        balancer = Served(place / "lblog", ("lb", *at(balancer_name), "--peer", ",".join(names)))
        stack.callback(balancer.kill)
        shared = (
            "--storage=anna",
            "--anna-isolation=false",
            "--anna-routing",
            server.routing,
            "--manager",
            manager_name,
        )
        busy, doomed = (start(*shared, *at(name), name=name) for name in names)
        show(page, manager.wait_until_ready())
        expect(page.locator("#tiles")).to_contain_text("2 of 2")
        with aft.Client(busy.ipc, deadline=60) as client:
            client.put("k", b"v")
        page.get_by_label("Period").select_option(label="1 hour")
        expect(panel(page, "Commits per second, on all nodes").locator("rect")).to_have_count(1)
        doomed.kill()
        expect(panel(page, "Nodes")).to_contain_text(re.compile(f"{names[0]}live.*{names[1]}gone"))
        expect(panel(page, "Recent errors")).to_contain_text("removed nodes that were silent")
        check_accessibility(page)
        show(page, balancer.wait_until_ready())
        expect(panel(page, "Nodes")).to_contain_text(re.compile(f"{names[0]}live.*{names[1]}silent"))
