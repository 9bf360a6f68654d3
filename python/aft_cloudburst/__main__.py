"""The command that replaces Cloudburst's own entry points. It imports only the module that it needs."""

import sys
from importlib import import_module

#: The module in ``_commands`` for each first word. The roles of servers may also follow their options.
_MODULES = {
    "client": "client",
    **dict.fromkeys(["wait", "drain", "finish", "calls", "cancel", "versions", "rollback"], "operation"),
}


def main(program: str = "python -m aft_cloudburst") -> None:
    """Run an executor, a scheduler, a client program, or a command of an operator."""
    words = sys.argv[1:]
    module = _MODULES.get(words[0], "servers") if words else "servers"
    import_module(f"aft_cloudburst._commands.{module}").main(program, words)


if __name__ == "__main__":
    main()
