"""Sets, whose members commit with their call unless another function needs them earlier."""
