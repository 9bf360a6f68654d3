"""Calls that need no attempt: single requests, locks and watches."""
