"""What changes in a client program that imports the adapter."""
