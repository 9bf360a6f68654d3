"""What `python -m aft_cloudburst` makes of its words, without a scheduler."""

import json
import os
import sys
import sysconfig

import pytest

from aft_cloudburst.__main__ import main
from aft_cloudburst._client import channel, messages

CONF = {"ip": "10.0.0.9", "scheduler": {"routing_address": "balancer", "policy": "random"}}


@pytest.fixture
def run(monkeypatch, tmp_path):
    """Run the command. Returns the words of the program that would replace it."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("AFT_BIN", "/opt/aft")
    monkeypatch.setenv("AFT_CLUSTER_KEY", "/key.pem")
    (tmp_path / "conf.yml").write_text(json.dumps(CONF))
    executed = []
    monkeypatch.setattr(os, "execvp", lambda _, words: executed.extend(words))

    def run(words):
        monkeypatch.setattr(sys, "argv", ["adapter", *words.split()])
        main("adapter")
        return executed

    return run


def test_a_scheduler_gets_its_file_and_each_of_its_options(run):
    binary, command, *flags = run(
        "scheduler conf.yml --ipc-dir /x --transport zeromq --deadline 0.3 --bind 0.0.0.0 "
        "--pin-everywhere --serve-anna --admin [::1]:5013 --client-id client --future-lifetime 60 "
        "--backlog-calls 5 --backlog-mib 6 --cluster-key /other.pem --place a=b=10.0.0.7"
    )
    assert (binary, command) == ("/opt/aft", "scheduler")
    assert dict(flag[2:].split("=", 1) for flag in flags) == {
        "ip": "10.0.0.9",
        "routing-address": "balancer",
        "policy": "random",
        "deadline": "0.3",
        "bind": "0.0.0.0",
        "admin": "[::1]:5013",
        "client-id": "client",
        "future-lifetime": "60.0",
        "backlog-calls": "5",
        "backlog-mib": "6",
        "cluster-key": "/other.pem",
        "place": "a=b=10.0.0.7",
    }


def test_a_scheduler_gets_the_options_of_http_with_absolute_paths(run, tmp_path):
    files = "tls-cert", "tls-key", "tls-client-ca", "tokens"
    as_they_are = ["--http=127.0.0.1:5080", "--insecure-listen", "--calls-in-memory"]
    words = run(" ".join(["scheduler conf.yml", *as_they_are, *(f"--{name} {name}" for name in files)]))
    assert set(words) >= {*as_they_are, *(f"--{name}={tmp_path / name}" for name in files)}


@pytest.mark.parametrize("option", ["", "--clients-use-anna"])
def test_clients_go_to_the_files_anna_only_on_request(run, option):
    words = run(f"scheduler conf.yml {option}")
    assert ("--routing-address=balancer" in words, option in words) == (bool(option),) * 2


def test_the_binary_may_be_beside_python_and_a_missing_one_is_named(run, monkeypatch, tmp_path):
    monkeypatch.delenv("AFT_BIN")
    monkeypatch.setenv("PATH", "/nonexistent")
    monkeypatch.setattr(sysconfig, "get_path", lambda _: "/nonexistent")
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    with pytest.raises(SystemExit, match=r"needs the aft binary.*AFT_BIN"):
        run("scheduler conf.yml")
    (tmp_path / "aft").touch(0o755)
    assert run("scheduler conf.yml")[0] == str(tmp_path / "aft")


def test_a_missing_key_is_named_but_check_needs_none(run, monkeypatch):
    monkeypatch.delenv("AFT_CLUSTER_KEY")
    assert run("check scheduler absent.yml --serve-anna") == []
    with pytest.raises(SystemExit, match="--cluster-key or AFT_CLUSTER_KEY"):
        run("scheduler conf.yml")


@pytest.mark.parametrize(
    ("words", "says"),
    [
        ("check executor --future-lifetime 5", "--future-lifetime is an option of the scheduler"),
        ("check scheduler --restart", "--restart is an option of the executor"),
        ("check scheduler --serve-anna --clients-use-anna", "exclude each other"),
        ("check scheduler --place resize", "expected FUNCTION=IP"),
        ("check executor --deadline nan", "a number of seconds above 0"),
        ("cancel 10.0.0.9", "name the call"),
        ("calls 10.0.0.9 one two", "unrecognized arguments: two"),
        ("calls 10.0.0.9 \udcff", "not valid UTF-8"),
        ("rollback 10.0.0.9 shop 0", "above 0"),
        ("versions scheduler", "expected an IPv4 address"),
    ],
)
def test_a_wrong_word_gives_the_status_2(run, monkeypatch, capsys, words, says):
    monkeypatch.delattr(channel, "run_at")
    with pytest.raises(SystemExit, match=r"^2$"):
        run(words)
    assert says in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "command", "printed"),
    [
        ("wait 10.0.0.9 a:0 a:1", {"wait": {"names": ["a:0", "a:1"]}}, ""),
        ("drain 10.0.0.9 10.0.0.7", {"drain": "10.0.0.7"}, ""),
        ("finish 10.0.0.9", {"finish": {}}, ""),
        ("calls 10.0.0.9", {"calls": ""}, "table\n"),
        ("calls 10.0.0.9 --json order", {"calls": "order"}, "[]\n"),
        ("cancel 10.0.0.9 --call=-7", {"cancel": "-7"}, "table\n"),
        ("versions --json -- 10.0.0.9 -shop", {"versions": "-shop"}, "[]\n"),
        ("rollback 10.0.0.9 shop 2", {"rollback": {"application": "shop", "version": 2}}, "table\n"),
    ],
)
def test_an_operation_sends_its_command_and_prints_the_reply(
    run, monkeypatch, capsys, words, command, printed
):
    def run_at(scheduler, sent, _timeout_s):
        assert (scheduler, sent) == ("10.0.0.9", messages.Command(**command))
        return messages.CommandReply(text="table", json="[]")

    monkeypatch.setattr(channel, "run_at", run_at)
    run(words)
    assert capsys.readouterr().out == printed
