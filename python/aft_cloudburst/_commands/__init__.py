"""The commands of ``python -m aft_cloudburst``."""
