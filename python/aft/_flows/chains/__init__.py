"""Runs the functions of a chain until it has committed."""
