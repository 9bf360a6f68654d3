"""The TypeScript client: its own tests, its package, and its work together with Python.

`scripts/testing/typescript` builds what these tests run.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import tempfile
from pathlib import Path

import aft
import pytest

from daemon import BINARY
from pages import ROOT, blocks_of
from redis_server import Redis

BUILT = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target") / "typescript"
TESTS = sorted(path.stem for path in (ROOT / "clients/typescript/test").glob("*.test.ts"))
EXAMPLES = [block.text for block in blocks_of("docs/typescript.md") if block.language == "js"]


def run(*command, cwd=BUILT, **environment):
    environment = {**os.environ, "AFT_BIN": BINARY, "AFT_SOURCE": str(ROOT), **environment}
    done = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


def program(daemon, body, token=""):
    """The command that runs the body of an async function with `client` and `token`."""
    setup = f"const client = new (require({json.dumps(str(BUILT))}).Client)(process.argv[1])"
    script = f"{setup}, token = process.argv[2]; (async () => {{ {body} }})()"
    return ["node", "-e", script, "--", str(daemon.ipc), str(token)]


@pytest.mark.parametrize("name", TESTS)
def test_the_tests_of_the_client_pass(name):
    report = run("node", "--test", "--test-reporter=tap", f"test/{name}.ts")
    assert "\n# skipped 0\n" in report


def test_the_package_works_outside_of_the_checkout(daemon, place):
    # npm compiles before it packs, so it gets a copy of its own.
    run(
        "cp",
        "-r",
        "src",
        "LICENSE",
        "README.md",
        "package.json",
        "tsconfig.json",
        "tsconfig.build.json",
        place,
    )
    (place / "node_modules").symlink_to(BUILT / "node_modules")
    packed = place / run("npm", "pack", "--silent", cwd=place)
    assert packed.name == f"aft-client-{run(BINARY, '--version').split()[1]}.tgz"
    with tempfile.TemporaryDirectory() as name:
        project = Path(name)
        (project / "package.json").write_text("{}")
        run("npm", "install", "--no-audit", "--no-fund", packed, cwd=project)
        installed = project / "node_modules/aft-client"
        assert (installed / "LICENSE").read_text() == (ROOT / "LICENSE").read_text()
        assert "MIT" in (installed / "node_modules/croner/LICENSE").read_text()
        (project / "transfer.mjs").write_text(EXAMPLES[0])
        printed = [run("node", "transfer.mjs", cwd=project, AFT_IPC_DIR=str(daemon.ipc)) for _ in "12"]
        assert printed == ["90 false", "90 true"]
        assert run("node", "-p", "typeof require('aft-client').Client", cwd=project) == "function"
        (project / "typed.mts").write_text(
            'import { Client } from "aft-client";\n'
            'export const sum: bigint = (await new Client().increment("n", 1n)).value;\n'
            '// @ts-expect-error\nawait new Client().put("n", 1);\n'
        )
        (project / "typed.cts").write_text(
            'import { Client } from "aft-client";\nexport const client: Client = new Client();\n'
        )
        options = [
            "--strict",
            "--noEmit",
            "--module",
            "nodenext",
            "--target",
            "es2022",
            "--types",
            "node",
        ]
        roots = ["--typeRoots", BUILT / "node_modules/@types"]
        run(BUILT / "node_modules/.bin/tsc", *options, *roots, "typed.mts", "typed.cts", cwd=project)


@pytest.mark.parametrize("example", EXAMPLES[1:], ids=range(1, len(EXAMPLES)))
def test_the_later_examples_print_what_their_comments_say(daemon, example):
    (said,) = re.findall(r"console\.log.* // (.*)", example)
    printed = run("node", "--input-type=module", "-e", example, AFT_IPC_DIR=str(daemon.ipc))
    assert printed.splitlines() == said.split(", then ")


def test_start_reaches_redis_and_shows_no_password(place):
    script = """
        const { start } = require("./"), fs = require("node:fs");
        const read = (path) => { try { return fs.readFileSync(path, "utf8"); } catch { return ""; } };
        const [right, wrong] = read(process.argv[1]).split(" ");
        (async () => {
            const [one, other] = await Promise.all([start(right), start(right)]);
            await one.increment("n");
            console.log(String(await other.get("n")));
            console.log(await start(wrong).catch((error) => error), one);
            const isChild = (id) => read(`/proc/${id}/status`).includes(`PPid:\\t${process.pid}\\n`);
            const children = fs.readdirSync("/proc").filter(isChild);
            console.log(children.map((id) => read(`/proc/${id}/cmdline`)).join());
        })();
    """
    redis = Redis(place, "--appendonly", "yes", "--requirepass", "hush-1")
    redis.password = "hush-1"
    try:
        urls = [redis.url.replace("//", f"//:hush-{number}@") for number in (1, 2)]
        redis.start()
        (place / "urls").write_text(" ".join(urls))
        printed = run("node", "-e", script, place / "urls")
    finally:
        redis.kill()
    assert printed.startswith("1\nUnavailableError")
    assert re.search("(?i)password", printed.splitlines()[1])
    assert (printed.count(f"{BINARY}\0child"), "hush" in printed) == (2, False)


def test_one_transaction_spans_python_and_node_and_outlasts_a_kill(cluster):
    first, second = cluster[0].daemon, cluster[1].daemon
    credit = "async (txn) => { await txn.put('bob', await txn.get('debit')); %s }"
    with aft.Client(first.ipc, deadline=60) as client:

        def debit():
            with client.step(name="debit", id="transfer 17") as txn:
                txn.put("alice", b"%d" % (int(txn.get("alice") or 100) - 10))
                txn.put("debit", b"10")
            return txn.token

        dies = credit % "await txn.get('bob'); process.kill(process.pid, 'SIGKILL')"
        command = program(
            second, f"await client.step({dies}, {{ name: 'credit', tokens: token }})", debit()
        )
        assert subprocess.run(command, check=False).returncode == -signal.SIGKILL
        assert client.get_many(["alice", "bob"]) == {"alice": None, "bob": None}

        step = (
            f"console.log((await client.step({credit % ''}, {{ name: 'credit', tokens: token }})).token)"
        )
        token = aft.Token.parse(run(*program(second, step, debit())))
        done = client.finish(token, lambda txn: [txn.id, txn.get("bob").decode()])
        assert done.value == ["transfer 17", "10"]
        read = "console.log(String(await client.getMany(['alice', 'bob'], { after: token })))"
        assert run(*program(second, read, done.token)) == "90,10"
        with pytest.raises(aft.AlreadyCommitted):
            debit()


def test_python_and_node_replay_each_other(daemon):
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.run(lambda txn: {"by": ["python"]}, id="first", fingerprint="é")
        assert client.increment("n", 5, id="count") == 5
        body = """
            const first = await client.run(() => null, { id: "first", fingerprint: "é" });
            const count = await client.increment("n", 5, { id: "count" });
            const second = await client.run(() => ({ by: ["node"] }), { id: "second" });
            console.log(JSON.stringify([first.value, count.value, second.token]));
        """
        first, count, token = json.loads(run(*program(daemon, body)))
        assert (first, count) == ({"by": ["python"]}, 5)
        second = client.run(lambda txn: None, id="second", after=aft.Token.parse(token))
        assert (second.value, second.replayed) == ({"by": ["node"]}, True)


def test_workers_of_python_and_node_share_a_schedule(daemon):
    schedule = {"zone": "Asia/Kolkata", "name": "new yéar"}
    body = f"""
        const worker = new (require({json.dumps(str(BUILT))}).Worker)(client, "shop");
        const print = ({{ payload }}) => console.log(String(payload));
        await worker.cron("0  0 1 1 *", print, {json.dumps(schedule)}).drain();
    """
    with aft.Client(daemon.ipc, deadline=60) as client:
        worker, times = aft.Worker(client, "shop"), []
        worker.cron("0 0 1 1 *", **schedule)(lambda message: times.append(message.payload.decode()))
        worker.drain()
        (key,) = client.run(lambda txn: list(txn.scan("_aft.cron/"))).value
        missed = json.dumps(json.loads(client.get(key)) | {"last": 0}).encode()
        client.put(key, missed)
        printed = run(*program(daemon, body))
        worker.drain()
        assert (printed[4:], times) == ("-01-01T00:00:00+05:30", [])
        client.put(key, missed)
        worker.drain()
        assert (run(*program(daemon, body)), times) == ("", [printed])


def test_the_session_of_a_client_follows_its_transaction_to_another_node(cluster_of):
    # Without gossip, only the session tells the second node of the commits.
    cluster = cluster_of(2, "--gossip-interval", "60000")
    cluster.wait_until_grown_up(0.5)
    body = """
        const other = new client.constructor(token), seen = [];
        for (const value of ["1", "2", "3"]) {
            await client.put("a", value);
            await client.put("b", value);
            const first = await client.step((txn) => txn.put("c", value), { id: value, name: "first" });
            seen.push((await other.finish(first.token, (txn) => txn.getMany(["a", "b"]))).value);
        }
        console.log(String(seen));
    """
    assert run(*program(cluster[0].daemon, body, cluster[1].daemon.ipc)) == "1,1,2,2,3,3"
