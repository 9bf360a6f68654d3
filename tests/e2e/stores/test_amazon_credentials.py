"""Where the clients of DynamoDB and S3 look for credentials. One mock stands for all of Amazon."""

from __future__ import annotations

import http.client
import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import aft
import pytest

from daemon import run, until
from ministack import DynamoDb

ROLE = {
    "Code": "Success",
    "AccessKeyId": "key-of-the-role",
    "SecretAccessKey": "secret",
    "Token": "token",
    "Expiration": "2099-01-01T00:00:00Z",
}
STORES = ["s3", "dynamodb"]


class Amazon(BaseHTTPRequestHandler):
    """Gives out the credentials of a role. Its stores are busy."""

    def answer(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, body = 200, "name"
        if signature := self.headers.get("Authorization", "").partition("Credential=")[2]:
            self.server.keys.append(signature.partition("/")[0])
            status = 503
        else:
            self.server.asked.append(self.path)
        if self.path.endswith(("/security-credentials/name", "/container")):
            body = json.dumps(ROLE)
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("x-aws-ec2-metadata-token-ttl-seconds", "600")
        self.end_headers()
        self.wfile.write(body.encode())

    do_GET = do_PUT = do_POST = answer  # noqa: N815


@pytest.fixture
def amazon(place, monkeypatch):
    """The mock, and an environment without credentials in which the mock is the metadata service."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Amazon) as server:
        server.asked, server.keys = [], []
        server.url = f"http://127.0.0.1:{server.server_port}"
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            monkeypatch.delenv(name)
        monkeypatch.setenv("HOME", str(place))
        # The two clients have different names for the address.
        monkeypatch.setenv("AWS_METADATA_ENDPOINT", server.url)
        monkeypatch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", server.url)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def on(store, amazon):
    name = {"s3": "--s3-bucket=aft", "dynamodb": "--dynamodb-table=aft"}[store]
    return [
        f"--storage={store}",
        f"--{store}-endpoint={amazon.url}",
        name,
        "--default-isolation=read-atomic",
    ]


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("environment", [{}, {"AWS_EC2_METADATA_DISABLED": "false"}])
def test_the_role_of_the_machine_signs_requests(amazon, launch, store, environment):
    launch(*on(store, amazon), environment=environment)
    assert until(lambda: amazon.keys)[0] == ROLE["AccessKeyId"]


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize(("check", "value"), [([], "true"), (["--check-config=connect"], "TRUE")])
def test_a_disabled_metadata_service_is_not_asked(amazon, place, store, check, value):
    where = [f"--ipc-dir={place / 'ipc'}", "--admin=127.0.0.1:0"]
    ended = run("sidecar", *check, *where, *on(store, amazon), AWS_EC2_METADATA_DISABLED=value)
    assert amazon.asked == []
    assert ended.returncode == (64 if check else 1)
    assert "no credentials" in ended.stderr
    assert "AWS_ACCESS_KEY_ID" in ended.stderr


def test_the_benchmark_does_not_ask_a_disabled_metadata_service(amazon):
    ended = run(
        "bench", "storage", "--store=s3", f"--s3-url={amazon.url}", AWS_EC2_METADATA_DISABLED="true"
    )
    assert amazon.asked == []
    assert ended.returncode == 1
    assert "AWS_EC2_METADATA_DISABLED" in ended.stderr


@pytest.mark.parametrize("store", STORES)
def test_the_role_of_a_container_needs_no_metadata_service(amazon, launch, place, store):
    (place / "token").write_text("token")
    environment = {
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{amazon.url}/container",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": str(place / "token"),
    }
    launch(*on(store, amazon), environment=environment)
    assert until(lambda: amazon.keys)[0] == ROLE["AccessKeyId"]
    assert set(amazon.asked) == {"/container"}


class Guard(BaseHTTPRequestHandler):
    """Passes requests on to DynamoDB if the one valid key has signed them."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        status, answer = 400, json.dumps({"__type": self.server.refusal, "message": "no"}).encode()
        if f"Credential={self.server.key}/" in self.headers["Authorization"]:
            table = http.client.HTTPConnection(self.server.table.removeprefix("http://"))
            table.request("POST", "/", body, dict(self.headers))
            response = table.getresponse()
            status, answer = response.status, response.read()
            table.close()
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)


def test_dynamodb_takes_renewed_keys_from_the_credentials_file(amazon, launch, place, request) -> None:
    table = DynamoDb(place / "server")
    request.addfinalizer(table.kill)
    with ThreadingHTTPServer(("127.0.0.1", 0), Guard) as guard:

        def renew(key: str, refusal: str) -> None:
            (place / "new").write_text(f"[default]\naws_access_key_id={key}\naws_secret_access_key=s\n")
            (place / "new").replace(place / "credentials")
            guard.key, guard.refusal = key, refusal

        guard.table = table.url
        renew("first", "")
        threading.Thread(target=guard.serve_forever, args=(0.01,), daemon=True).start()
        url = f"http://127.0.0.1:{guard.server_port}"
        environment = {
            "AWS_SHARED_CREDENTIALS_FILE": str(place / "credentials"),
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        daemon = launch(*(one.replace(table.url, url) for one in table.options), environment=environment)
        with aft.Client(daemon.wait_until_ready().ipc) as client:
            for refusal in ("UnrecognizedClientException", "ExpiredTokenException"):
                renew(f"after-{refusal}", refusal)
                client.put("key", refusal.encode())
                assert client.get("key") == refusal.encode()
        guard.shutdown()
    assert amazon.asked == []
