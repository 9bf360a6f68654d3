"""What changes in a client program that imports the adapter, and the commands of an operator."""
