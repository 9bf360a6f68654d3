"""The DAG of shop.py on a platform that calls a handler with an event, as AWS Lambda does.

Here `invoke` stands for the platform, and calls the handler in this process.
"""

import json

import shop

from aft import dag

handler = dag.Handler(shop)  # Deploy this as the entry point: handler(event, context).


def invoke(event: dict[str, object]) -> object:
    payload = json.dumps(event)
    return json.loads(json.dumps(handler(json.loads(payload), None)))


if __name__ == "__main__":
    with dag.Invoker(invoke) as platform:
        shop.show(platform)
