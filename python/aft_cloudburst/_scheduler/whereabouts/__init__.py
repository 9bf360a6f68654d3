"""Where each placed try is, and when the scheduler takes it away from its executors."""
