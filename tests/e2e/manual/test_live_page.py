"""The recipe of a page that updates itself, in a real browser."""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import aft
import pytest
from playwright.sync_api import Browser, expect

from daemon import Daemon, run
from pages import ROOT
from test_page import browser  # noqa: F401

pytestmark = pytest.mark.own_network
#: Notes the numbers in the table after each change of the page.
RECORD = """() => {
    const table = document.querySelector("table");
    const numbers = () => [...table.rows].map((row) => Number(row.cells[1].textContent));
    window.shown = [];
    new MutationObserver(() => shown.push(numbers())).observe(table, { childList: true });
}"""


@pytest.fixture
def site() -> Iterator[str]:
    """The URL of the page, on another origin than the sidecar."""
    files = functools.partial(SimpleHTTPRequestHandler, directory=ROOT / "python/examples/recipes")
    with ThreadingHTTPServer(("127.0.0.1", 0), files) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}/live_stock.html"
        server.shutdown()


def test_the_page_follows_the_stock_over_a_restart(
    browser: Browser,  # noqa: F811
    site: str,
    start: Callable[..., Daemon],
    place: Path,
) -> None:
    tokens = place / "tokens.toml"
    token = run("token", "page", "--prefix=stock/", "--read-only", f"--append={tokens}").stdout.strip()
    daemon = start("--http=127.0.0.1:0", f"--tokens={tokens}")
    url = daemon.url("http")
    page = browser.new_page()
    cells, status = page.get_by_role("cell"), page.get_by_role("status")

    with aft.Client(daemon.ipc, deadline=60) as client:
        client.put_many({"stock/shelf": b"20", "stock/van": b"0", "price/lamp": b"9"})
        page.goto(f"{site}#sidecar={url}&token={token}")
        expect(cells).to_have_text(["shelf", "20", "van", "0"])
        page.evaluate(RECORD)
        for moved in range(1, 21):
            client.put_many({"stock/shelf": b"%d" % (20 - moved), "stock/van": b"%d" % moved})
        expect(cells).to_have_text(["shelf", "0", "van", "20"])
        assert {sum(numbers) for numbers in page.evaluate("shown")} == {20}

        client.put("stock/<b>", b"<i>")
        client.delete("stock/shelf")
        expect(cells).to_have_text(["<b>", "<i>", "van", "20"])

    # The page cannot reach the sidecar that deletes a key.
    daemon.kill()
    expect(status).to_have_text("Reconnecting")
    hidden = start()
    with aft.Client(hidden.ipc, deadline=60) as client:
        client.delete("stock/<b>")
    hidden.terminate()
    start(f"--http={url.removeprefix('http://')}", f"--tokens={tokens}")
    expect(cells).to_have_text(["van", "20"])
    expect(status).to_have_text("Live")

    tokens.write_text("# The token is revoked.")
    expect(status).to_have_text("Refused")
