"""The result of an id stays for `--result-lifetime`, and always for twice the retry window."""

import aft

from daemon import until

SHORT_WINDOW = ("--txn-lifetime=0.4", "--clock-bound=1", "--retry-window=4")


def pay(client):
    def work(txn):
        txn.put("paid", b"30")
        return "receipt"

    return client.run(work, id="order 1")


def test_only_the_option_lets_a_result_expire_early(start):
    options = {
        "default": SHORT_WINDOW,
        "long-window": ("--result-lifetime=1s",),
        "short": (*SHORT_WINDOW, "--result-lifetime=1s"),
    }
    sidecars = [start("--storage=memory", *words, name=name) for name, words in options.items()]
    default, long_window, short = (aft.Client(sidecar.ipc) for sidecar in sidecars)
    with default, long_window, short:
        assert [pay(client).replayed for client in (default, long_window, short)] == [False] * 3
        until(lambda: not pay(short).has_value, 60)
        for client in (default, long_window):
            again = pay(client)
            assert (again.replayed, again.value) == (True, "receipt")
