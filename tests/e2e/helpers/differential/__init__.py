"""Random programs, the model that answers them, and a driver for each client."""
