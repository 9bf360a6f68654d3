"""A request as single steps, for the original AFT and for older sidecars."""
