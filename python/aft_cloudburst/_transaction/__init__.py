"""The part that one function has in the transaction of its call."""
