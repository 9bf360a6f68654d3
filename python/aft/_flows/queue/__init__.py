"""Messages and their consumers."""
