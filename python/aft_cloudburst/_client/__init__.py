"""What changes in a client program that imports the adapter, and its connection to the scheduler."""
