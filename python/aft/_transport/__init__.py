"""The ways to a sidecar, and the driver that runs flows on them."""
