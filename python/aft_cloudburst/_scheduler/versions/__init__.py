"""Deployed DAGs: their versions in the store, on the executors, and in the main loop's table."""
