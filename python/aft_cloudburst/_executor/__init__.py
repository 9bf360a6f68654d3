"""The executor: it runs the functions of a call, and commits or hands the call back."""
