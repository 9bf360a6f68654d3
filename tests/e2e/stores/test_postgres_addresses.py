"""The sidecar connects to PostgreSQL with the same URLs, variables and certificates as psql."""

from __future__ import annotations

import os
import re
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import aft
import pytest

from daemon import Daemon, run, until
from postgres_server import Postgres
from tls import authority, certify, certify_in_the_past, openssl

RULES = """
host all postgres all trust
hostssl all by_certificate all cert
hostnossl all only_plain all trust
hostssl all only_tls all trust
host all app all scram-sha-256
"""
KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")


def certify_plainly(place: Path, name: str, subject: str, signer: str, extensions: str = "") -> None:
    """The recipe of PostgreSQL's manual: only a common name. Before OpenSSL 3.2, it gives version 1."""
    openssl(place, "req", *KEY, "-keyout", f"{name}.key", "-subj", f"/CN={subject}", "-out", "csr")
    (place / "extensions").write_text(extensions)
    signed = ("-CA", f"{signer}.pem", "-CAkey", f"{signer}.key", "-CAcreateserial", "-days", "1")
    more = ("-extfile", "extensions") if extensions else ()
    openssl(place, "x509", "-req", "-in", "csr", *signed, *more, "-out", f"{name}.pem")
    (place / f"{name}.key").chmod(0o600)


class Hosted:
    """A server with passwords and certificates. Its directory is the home directory of its clients."""

    def __init__(self, server: Postgres) -> None:
        self.server, self.place = server, server.place
        for name in ("root", "stranger"):
            authority(self.place, name)
        server.sql("CREATE ROLE app SUPERUSER LOGIN PASSWORD 'p:w'")
        for user in ("by_certificate", "only_plain", "only_tls"):
            server.sql(f"CREATE ROLE {user} SUPERUSER LOGIN")
        (self.place / "data" / "pg_hba.conf").write_text(RULES)
        self.set(ssl_ca_file=self.place / "root.pem")

    def set(self, **settings: object) -> None:
        loaded = self.server.sql("SELECT pg_conf_load_time()")
        for name, value in settings.items():
            self.server.sql(f"ALTER SYSTEM SET {name} = '{value}'")
        self.server.sql("SELECT pg_reload_conf()")
        until(lambda: self.server.sql("SELECT pg_conf_load_time()") != loaded)

    def show(self, name: str, *chain: str) -> None:
        """Let the server show this certificate, and further ones behind it."""
        shown, key = self.place / "shown.pem", self.place / f"{name}.key"
        shown.write_text("".join((self.place / f"{one}.pem").read_text() for one in (name, *chain)))
        key.chmod(0o600)
        self.server.own(key)
        self.set(ssl="on", ssl_cert_file=shown, ssl_key_file=key)

    def url(self, query: str = "", login: str = "app:p%3Aw", host: str = "localhost") -> str:
        return f"postgres://{login}@{host}:{self.server.port}/postgres?{query}".rstrip("?")

    def checked(self, mode: str, root: str, host: str = "localhost") -> str:
        return self.url(f"sslmode={mode}&sslrootcert={self.place}/{root}.pem", host=host)

    def refusal(self, url: str, **variables: str) -> str:
        """Why the sidecar cannot use a URL, or nothing. psql must agree."""
        variables["HOME"] = str(self.place)
        given = ("--ipc-dir", str(self.place / "ipc"), "--storage", "postgres", "--create")
        ours = run("sidecar", "--check-config=connect", *given, "--postgres-url", url, **variables)
        psql = ["psql", "-Xw", url, "-c", "SELECT"]
        theirs = subprocess.run(psql, env={**os.environ, **variables}, capture_output=True, check=False)
        assert (ours.returncode == 0) == (theirs.returncode == 0), (ours, theirs)
        return ours.stdout + ours.stderr if ours.returncode else ""


@pytest.fixture
def hosted() -> Iterator[Hosted]:
    server = Postgres()
    try:
        yield Hosted(server.start())
    finally:
        server.close()


def test_variables_and_the_password_file(hosted: Hosted) -> None:
    port, no_password = str(hosted.server.port), hosted.url(login="app")
    assert "TLS" in hosted.refusal(hosted.url(), PGSSLMODE="require")
    assert "TLS" in hosted.refusal(hosted.url(), PGSSLMODE="verify-full")
    assert not hosted.refusal(hosted.url("sslmode=disable"), PGSSLMODE="require")
    assert "password" in hosted.refusal(no_password)
    variables = {"PGHOST": "localhost", "PGPORT": port, "PGUSER": "app", "PGPASSWORD": "p:w"}
    assert not hosted.refusal("postgres://", PGDATABASE="postgres", **variables)
    assert not hosted.refusal(f"host=localhost port={port} user=app password='p:w' dbname=postgres")
    file = hosted.place / ".pgpass"
    file.write_text(f"*:*:*:other:wrong\nlocalhost:{port}:postgres:app:p\\:w\n")
    file.chmod(0o644)
    assert "0600" in hosted.refusal(no_password)
    file.chmod(0o600)
    assert not hosted.refusal(no_password)
    assert not hosted.refusal(no_password, PGPASSFILE=str(file.rename(hosted.place / "other")))
    assert not hosted.refusal(hosted.url(host="no..name:1,localhost"))
    assert "sharding" in hosted.refusal(hosted.url("sharding=true"))
    assert "PGSERVICE" in hosted.refusal(hosted.url(), PGSERVICE="none")


def test_the_modes_of_tls(hosted: Hosted) -> None:
    certify(hosted.place, "server", "root")
    hosted.show("server")
    assert not hosted.refusal(hosted.url("sslmode=require&channel_binding=require"))
    assert "binding" in hosted.refusal(hosted.url("sslmode=disable&channel_binding=require"))
    assert not hosted.refusal(hosted.checked("verify-full", "root"))
    (hosted.place / "marked.pem").write_bytes(b"\xef\xbb\xbf" + (hosted.place / "root.pem").read_bytes())
    assert not hosted.refusal(hosted.checked("verify-full", "marked"))
    for mode in ("require", "verify-ca", "verify-full"):
        assert "UnknownIssuer" in hosted.refusal(hosted.checked(mode, "stranger"))
    assert "sslrootcert" in hosted.refusal(hosted.checked("verify-full", "missing"))
    assert "sslrootcert" in hosted.refusal(hosted.url("sslmode=verify-ca"))
    assert not hosted.refusal(hosted.url("sslmode=prefer", login="only_plain"))
    assert not hosted.refusal(hosted.url("sslmode=allow", login="only_tls"))
    assert "pg_hba.conf" in hosted.refusal(hosted.url("sslmode=require", login="only_plain"))
    certify_plainly(hosted.place, "client", "by_certificate", "root")
    identity = f"sslcert={hosted.place}/client.pem&sslkey={hosted.place}/client.key"
    assert not hosted.refusal(hosted.url(f"sslmode=require&{identity}", login="by_certificate"))
    assert "certificate" in hosted.refusal(hosted.url("sslmode=require", login="by_certificate"))
    certify_in_the_past(hosted.place, "expired", "root")
    hosted.show("expired")
    assert "xpired" in hosted.refusal(hosted.checked("verify-ca", "root"))


def test_the_certificates_of_the_manual(hosted: Hosted) -> None:
    place = hosted.place
    certify_plainly(place, "plain", "localhost", "root")
    hosted.show("plain")
    for newest in ("TLSv1.2", "TLSv1.3"):
        query = f"sslmode=require&channel_binding=require&ssl_max_protocol_version={newest}"
        assert not hosted.refusal(hosted.url(query))
    assert not hosted.refusal(hosted.checked("verify-full", "root"))
    assert not hosted.refusal(hosted.checked("verify-ca", "root", host="127.0.0.1"))
    assert "NotValidForName" in hosted.refusal(hosted.checked("verify-full", "root", host="127.0.0.1"))

    # This authority has the name of the trusted one, and another key.
    (place / "twin").mkdir()
    authority(place / "twin", "root")
    assert "certificate" in hosted.refusal(hosted.checked("verify-full", "twin/root"))

    for may_sign in (True, False):
        constraints = f"basicConstraints=CA:{str(may_sign).upper()}"
        certify_plainly(place, "between", "between", "root", constraints)
        certify_plainly(place, "below", "localhost", "between")
        hosted.show("below", "between")
        assert (hosted.refusal(hosted.checked("verify-full", "root")) == "") == may_sign

    made = ("-keyout", "own.key", "-out", "own.pem", "-subj", "/CN=localhost")
    openssl(place, "req", "-x509", "-days", "1", *KEY, *made)
    hosted.show("own")
    assert not hosted.refusal(hosted.url("sslmode=require"))
    assert not hosted.refusal(hosted.checked("verify-full", "own"))
    assert "certificate" in hosted.refusal(hosted.checked("verify-full", "root"))


def test_a_signature_holds_for_a_date_in_the_long_form(hosted):
    """Years before 2050 should have two digits, but an authority may write four, and sign those."""
    place, key = hosted.place, ("-newkey", "rsa:2048", "-nodes", "-keyout")
    openssl(place, "req", "-x509", "-days", "1", *key, "rsa.key", "-subj", "/CN=rsa", "-out", "rsa.pem")
    openssl(place, "req", *key, "long.key", "-subj", "/CN=localhost", "-out", "csr")
    signed = ("-CA", "rsa.pem", "-CAkey", "rsa.key", "-CAcreateserial", "-sha256", "-days", "36500")
    openssl(place, "x509", "-req", "-in", "csr", *signed, "-outform", "DER", "-out", "der")

    # OpenSSL writes four digits only for a distant year, so the test replaces that year and signs again.
    soon = b"%d" % (time.gmtime().tm_year + 2)
    der, count = re.subn(rb"(?<=\x18\x0f)\d{4}(?=\d{10}Z)", soon, (place / "der").read_bytes())
    assert count == 1
    (place / "body").write_bytes(der[4 : 8 + int.from_bytes(der[6:8], "big")])
    openssl(place, "dgst", "-sha256", "-sign", "rsa.key", "-out", "signature", "body")
    signature = (place / "signature").read_bytes()
    (place / "long.pem").write_text(ssl.DER_cert_to_PEM_cert(der[: -len(signature)] + signature))

    hosted.show("long")
    assert not hosted.refusal(hosted.checked("verify-full", "rsa"))


def test_an_authority_signs_only_the_names_that_it_may(hosted: Hosted) -> None:
    names = "permitted;DNS:team.example,excluded;DNS:secret.team.example"
    constraints = f"basicConstraints=critical,CA:TRUE\nnameConstraints=critical,{names}"
    certify_plainly(hosted.place, "team", "team", "root", constraints)
    for host in ("db.team.example", "db.otherteam.example", "db.secret.team.example"):
        for extension in ("", "basicConstraints=CA:FALSE", f"subjectAltName=DNS:{host}"):
            certify_plainly(hosted.place, "server", host, "team", extension)
            hosted.show("server", "team")
            for mode in ("verify-ca", "verify-full"):
                refusal = hosted.refusal(hosted.checked(mode, "root", host) + "&hostaddr=127.0.0.1")
                assert (refusal == "") == (host == "db.team.example"), refusal


def test_new_connections_use_renewed_files(hosted: Hosted, launch: Callable[..., Daemon]) -> None:
    def issue(signer: str) -> None:
        certify(hosted.place, f"of-{signer}", signer)
        certify_plainly(hosted.place, "client", "by_certificate", signer)
        (hosted.place / "trusted.pem").write_bytes((hosted.place / f"{signer}.pem").read_bytes())
        hosted.set(ssl_ca_file=hosted.place / f"{signer}.pem")
        hosted.show(f"of-{signer}")

    def commit_anew(key: str) -> None:
        ours = "FROM pg_stat_activity WHERE application_name = 'aft'"
        hosted.server.sql(f"SELECT pg_terminate_backend(pid) {ours}")
        with aft.Client(daemon.ipc, deadline=60) as client:
            client.put(key, b"v")
            assert client.get(key) == b"v"

    issue("root")
    query = "sslmode=require&sslrootcert=~/trusted.pem&sslcert=~/client.pem&sslkey=~/client.key"
    store = ("--storage=postgres", "--create", f"--postgres-url={hosted.url(query, 'by_certificate')}")
    daemon = launch(*store, environment={"HOME": str(hosted.place)}).wait_until_ready()
    issue("stranger")
    commit_anew("renewed")
    (hosted.place / "trusted.pem").unlink()
    commit_anew("missing")
    daemon.wait_for_log("tls.files_invalid")


@pytest.mark.parametrize("fault", ["key of another certificate", "empty system", "missing root.crt"])
def test_the_old_files_stay_in_use_during_a_renewal(
    hosted: Hosted, launch: Callable[..., Daemon], fault: str
) -> None:
    place = hosted.place
    certify(place, "server", "root")
    hosted.show("server")
    for name in ("client", "next"):
        certify_plainly(place, name, "by_certificate", "root")
    (place / ".postgresql").mkdir()
    system, own = place / "system.pem", place / ".postgresql" / "root.crt"
    system.write_bytes((place / "stranger.pem").read_bytes())
    (system if fault == "empty system" else own).write_bytes((place / "root.pem").read_bytes())
    url = hosted.url("sslmode=verify-full&sslcert=~/client.pem&sslkey=~/client.key", "by_certificate")
    variables = {"HOME": str(place), "SSL_CERT_FILE": str(system), "SSL_CERT_DIR": str(own.parent)}
    daemon = launch("--storage=postgres", "--create", f"--postgres-url={url}", environment=variables)
    daemon.wait_until_ready()
    if fault == "empty system":
        system.write_text("")
    elif fault == "missing root.crt":
        own.unlink()
    else:
        (place / "next.key").rename(place / "client.key")
    hosted.server.sql(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'aft'"
    )
    daemon.wait_for_log("tls.files_invalid")
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.put("k", b"v")
