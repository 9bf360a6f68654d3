"""The requests to the sidecar, and their transports."""
