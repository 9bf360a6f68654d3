"""`aft.Worker`: handlers and schedules, on top of the loop over messages.

- `worker`: the class that users see, and the checks of its options.
- `crew`: the threads of one call of ``run`` or ``drain``.
- `coroutines`: the event loop of handlers that are coroutine functions.
- `schedules`: the times of a cron expression, and the transaction that emits a message for each.
"""
