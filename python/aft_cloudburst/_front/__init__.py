"""Serves Anna's protocol from a sidecar, so that Cloudburst runs on Redis and PostgreSQL."""
