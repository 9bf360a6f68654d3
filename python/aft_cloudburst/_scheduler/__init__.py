"""The scheduler: it admits each call, and places its tries until the caller has an answer."""
