"""One attempt at a transaction: its state, its parts, and the flows that read, write and end it."""
