"""What clients and executors share: the classes of messages, and the fingerprints of values."""
