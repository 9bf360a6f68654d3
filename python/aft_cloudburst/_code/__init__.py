"""How code and classes travel between a client, the store and an executor."""
