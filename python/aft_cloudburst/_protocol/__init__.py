"""What all processes share: messages, the state of a call, and errors. Imports no other package."""
