"""Sets, which Anna merges outside of transactions."""
