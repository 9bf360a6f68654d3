"""Runs the user's functions and blocks in attempts, and lets other calls join them."""
