"""A view of Django may name its request in a transaction that is retried."""

import subprocess
import sys

# Django's settings are global, so the views run in a process of their own.
VIEWS = """
import io

import aft
import django
from aft.testing import FakeAft
from django.conf import settings
from django.test import RequestFactory

settings.configure()
django.setup()
post = RequestFactory().post


def retried(request, read, prepare=lambda request: None):
    fake = FakeAft()
    fake.abort_next_commit()
    prepare(request)
    try:
        fake.client().run(lambda txn: txn.put("value", read(request)))
    except aft.InvalidRequest:
        assert fake.values == {}
        return "refused"
    return fake.values["value"]


def form():
    return post("/", {"item": "lamp", "photo": io.BytesIO(b"image")})


def text():
    return post("/", b"item=lamp", content_type="application/x-www-form-urlencoded")


for prepare in (lambda request: None, lambda request: request.POST, lambda request: request.body):
    assert retried(form(), lambda request: request.POST["item"].encode(), prepare) == b"lamp"
    assert retried(form(), lambda request: request.FILES["photo"].read(), prepare) == b"image"
    assert retried(text(), lambda request: request.POST["item"].encode(), prepare) == b"lamp"
    assert retried(text(), lambda request: request.body, prepare) == b"item=lamp"
    assert retried(text(), lambda request: request.path.encode(), prepare) == b"/"
assert retried(text(), lambda request: request.read(), lambda request: request.body) == b"item=lamp"
assert retried(text(), lambda request: request.read()) == "refused"
"""


def test_a_retry_finds_the_form_the_body_and_the_uploads_of_a_request():
    ended = subprocess.run([sys.executable, "-c", VIEWS], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
