"""A client for Quorate's HTTP gateway that repeats requests safely."""

import json
import logging
import os
import random
import time
import uuid
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.parse import quote, urlencode
from urllib.request import Request, urlopen

URL = os.environ.get("QUORATE_URL", "http://127.0.0.1:7100").rstrip("/")
TOKEN = os.environ.get("QUORATE_TOKEN")
TIMEOUT_SECONDS = 75  # Longer than the longest wait for a job or a lock.
PATIENCE_SECONDS = 120


class Rejected(Exception):
    """Repeating the request would not help. `code` is empty if a proxy has answered."""

    def __init__(self, status, body):
        super().__init__(f"{status} {body.strip()}")
        self.code = json.loads(body)["code"] if body.startswith("{") else ""


class Unavailable(Exception):
    """The request may have taken effect, or may still."""


def send(method, path, body=None, *, idempotency_key=None, timeout=TIMEOUT_SECONDS, **query):
    """Sends a request once. Returns the JSON of the response, or None if it is empty."""
    request = Request(f"{URL}/v1/{quote(path)}?{urlencode(query, doseq=True)}", method=method)
    if body is not None:
        request.data = json.dumps(body).encode()
        request.add_header("Content-Type", "application/json")
    if idempotency_key:
        request.add_header("Idempotency-Key", idempotency_key)
    if TOKEN:
        request.add_header("Authorization", f"Bearer {TOKEN}")
    try:
        try:
            response = urlopen(request, timeout=timeout)
        except HTTPError as error:
            response = error
        with response:
            status, text = response.status, response.read().decode()
    except (OSError, HTTPException) as error:
        raise Unavailable(error) from error
    if status in (408, 429) or status >= 500:
        raise Unavailable(f"{status} {text.strip()}")
    if status >= 400:
        raise Rejected(status, text)
    return json.loads(text) if text else None


def call(method, path, body=None, *, patience=PATIENCE_SECONDS, **options):
    """Repeats a request until it is answered. All repeats share a key, so a write applies once."""
    key = None if method == "GET" else str(uuid.uuid4())
    deadline = time.monotonic() + patience
    pause = 0.1
    while True:
        try:
            return send(method, path, body, idempotency_key=key, **options)
        except Unavailable as error:
            if time.monotonic() > deadline:
                raise
            logging.warning("repeating %s %s: %s", method, path, error)
        time.sleep(random.uniform(pause / 2, pause))
        pause = min(2 * pause, 2)
