"""When a call may be placed. These rules have no I/O; ALGORITHM.md has them in "Calls of Cloudburst"."""
