"""Which executors have which functions."""
