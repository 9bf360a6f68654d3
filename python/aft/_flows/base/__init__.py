"""What all flows share: settings, sessions, retries and outcomes."""
