"""Reads and writes all items of a DynamoDB table, or all objects of an S3 bucket, on the test server.

The requests are not signed, because the test server does not check signatures.
"""

from __future__ import annotations

import base64
import json
import re
import urllib.request
from typing import Any

from ministack import S3, DynamoDb, Ministack

#: The region and the account for which the sidecars of the tests sign their requests.
_SCOPE = "Credential=test/20260101/us-east-1/{}/aws4_request, SignedHeaders=host, Signature=0"


def _request(url: str, service: str, method: str, body: bytes | None = None, **headers: str) -> bytes:
    headers["Authorization"] = f"AWS4-HMAC-SHA256 {_SCOPE.format(service)}"
    names = {name.replace("_", "-"): value for name, value in headers.items()}
    request = urllib.request.Request(url, body, names, method=method)
    with urllib.request.urlopen(request, timeout=30) as answer:
        return bytes(answer.read())


def _dynamodb(store: Ministack, action: str, **arguments: Any) -> dict[str, Any]:
    body = json.dumps({"TableName": store.name, **arguments}).encode()
    target = f"DynamoDB_20120810.{action}"
    kind = "application/x-amz-json-1.0"
    answer = _request(store.url, "dynamodb", "POST", body, X_Amz_Target=target, Content_Type=kind)
    return dict(json.loads(answer))


def _s3(store: Ministack, method: str, name: str, body: bytes | None = None) -> bytes:
    return _request(f"{store.url}/{store.name}{name}", "s3", method, body)


def create(store: Ministack) -> None:
    """Create the table or the bucket."""
    if isinstance(store, S3):
        _s3(store, "PUT", "", b"")
        return
    keys = [("pk", "HASH"), ("sk", "RANGE")]
    _dynamodb(
        store,
        "CreateTable",
        BillingMode="PAY_PER_REQUEST",
        AttributeDefinitions=[{"AttributeName": name, "AttributeType": "S"} for name, _ in keys],
        KeySchema=[{"AttributeName": name, "KeyType": kind} for name, kind in keys],
    )


def put(store: Ministack, content: Any) -> None:
    """Write one item, or one object as its name and its bytes in base64."""
    if isinstance(store, DynamoDb):
        _dynamodb(store, "PutItem", Item=content)
    else:
        name, value = content
        _s3(store, "PUT", f"/{name}", base64.b64decode(value))


def read_all(store: Ministack) -> list[Any]:
    """All contents, each in the form that `put` takes. The store must be small."""
    if isinstance(store, DynamoDb):
        page = _dynamodb(store, "Scan", ConsistentRead=True)
        assert "LastEvaluatedKey" not in page, "the table is too large"
        return sorted(page["Items"], key=lambda item: (item["pk"]["S"], item["sk"]["S"]))
    listing = _s3(store, "GET", "?list-type=2").decode()
    assert "<IsTruncated>true" not in listing, "the bucket is too large"
    names = re.findall("<Key>([^<]+)</Key>", listing)
    return [[name, base64.b64encode(_s3(store, "GET", f"/{name}")).decode()] for name in names]
