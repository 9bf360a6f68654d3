"""What a scheduler shows of its calls: to the commands ``calls`` and ``cancel``, and over HTTP."""
