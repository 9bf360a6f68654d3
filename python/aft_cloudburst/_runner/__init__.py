"""The executor of ``aft scheduler``: it runs one function at a time, and reports to its sidecar.

It imports nothing of Cloudburst or Anna. ALGORITHM.md has the rules, under "The scheduler".
"""
