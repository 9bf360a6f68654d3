"""Starts a worker. An old cloudpickle gives functions this module's globals, so it has only one."""

if __name__ == "__main__":
    from .worker import main as _aft_main

    _aft_main()
