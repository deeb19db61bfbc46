#!/usr/bin/env python3
"""A payment endpoint that honors Idempotency-Key, whichever replica receives a duplicate.

    export ONCE_URLS=http://127.0.0.1:7402,http://10.0.0.2:7402 ONCE_TICKET_FILE=ticket
    HTTP=127.0.0.1:8080 ./idempotency.py
    curl -H 'Idempotency-Key: "7f3a"' -d '20 EUR' http://127.0.0.1:8080/payments

As in the IETF draft of the header, a duplicate gets the first response, or 409 while
that is in progress. A missing key gets 400, and the same key with a different request
gets 422. Without a quorum, stored responses are still replayed, and new keys get 503.

If a replica dies, is partitioned, or is stopped during an outage between its charge and
the commit of its response, a duplicate charges again after HOLD seconds. Only the system
that has the side effect can close this gap, so pass it the key. ../idempotency.rs is the
same service in Rust.
"""

import hashlib
import json
import os
import signal
import sys
import threading
import time
import traceback
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import Request, urlopen

URLS = os.environ["ONCE_URLS"].split(",")  # of all voters, the nearest first
TICKET = Path(os.environ["ONCE_TICKET_FILE"]).read_text("utf-8-sig").strip()
HOLD = int(os.environ.get("HOLD", "15"))  # seconds for which a dead replica keeps a key
TTL = "24h"  # how long a response is replayed
VOTER_TIMEOUT = 3  # seconds until a request moves on to the next voter
COMMIT_TIMEOUT = 600  # seconds for which storing a response is retried
DRAIN_TIMEOUT = 10  # seconds for which a shutdown waits for the requests in progress
ORDER_BYTES_MAX = 1 << 20
VALUE_BYTES_MAX = 1_048_571

Response = tuple[int, str]  # a status and a body
Charge = Callable[[str, bytes], Response]


def charge_card(key: str, order: bytes) -> Response:
    """Stands for the call to a payment provider, which needs a timeout of its own.

    Return a final result, such as a declined card, instead of raising it, because an
    exception is not stored and a retry charges again.
    """
    print(f"charging {order!r} for key {key}", flush=True)
    return 201, f"receipt {uuid.uuid4().hex[:8]}\n"


def send(method: str, path: str, body: str = "") -> Response:
    """Returns the response of the first voter that has one, or 503."""
    headers = {"Authorization": f"Bearer {TICKET}"}
    for voter in URLS:
        url = f"{voter}/api/expiring-maps/payments/{path}"
        request = Request(url, body.encode(), headers, method=method)
        try:
            try:
                response = urlopen(request, timeout=VOTER_TIMEOUT)
            except HTTPError as error:
                response = error
            with response:
                if response.status != 429 and response.status < 500:
                    return response.status, response.read().decode()
        except (OSError, HTTPException):
            continue  # every request is idempotent, so the next voter can take it
    return 503, "no voter can serve the request"


class Attempt:
    """One attempt at a key. Its ID is new, so a late request cannot end another's."""

    def __init__(self, key: str) -> None:
        self.key = quote(key, safe="")
        self.id = uuid.uuid4().hex

    def reserve(self) -> Response:
        """Returns 200 and the value, 202 if this attempt holds the key, or 409."""
        return send("POST", f"{self.key}/reserve?id={self.id}&hold={HOLD}s")

    def release(self) -> None:
        """Frees the key. If this fails, the reservation expires instead."""
        send("POST", f"{self.key}/release?id={self.id}")

    def commit(self, value: str) -> Response:
        """Stores the value, ends the reservation, and returns the value that won."""
        if len(value.encode()) > VALUE_BYTES_MAX:  # sending it could time out
            return 413, ""
        deadline = time.monotonic() + COMMIT_TIMEOUT
        while True:
            response = send("PUT", f"{self.key}?id={self.id}&ttl={TTL}", value)
            if response[0] != 503 or time.monotonic() >= deadline:
                return response
            print(f"charged for {self.key}, but not stored yet", file=sys.stderr)
            time.sleep(1)

    @contextmanager
    def renewing(self) -> Iterator[None]:
        """Renews the reservation in the background."""
        done = threading.Event()

        def renew() -> None:
            while not done.wait(HOLD / 3):
                self.reserve()

        thread = threading.Thread(target=renew)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()  # a renewal that followed the release would take the key again


def pay(charge: Charge, key: str, order: bytes) -> Response:
    """Charges for the first request with this key, and replays that response later."""
    # With authentication, prefix the key with the account, so that clients cannot read
    # each other's responses.
    if not (1 <= len(key) <= 255 and key.isprintable()):
        return 400, ""
    fingerprint = hashlib.sha256(order).hexdigest()
    attempt = Attempt(key)
    status, value = attempt.reserve()
    if status == 202:
        try:
            with attempt.renewing():
                code, body = charge(key, order)
                status, value = attempt.commit(json.dumps([fingerprint, code, body]))
                if status == 413:  # keep the status, so that a retry does not charge
                    status, value = attempt.commit(json.dumps([fingerprint, code, ""]))
        except Exception:  # noqa: BLE001 (any failure must free the key for a retry)
            traceback.print_exc()
            attempt.release()
            return 502, ""
    if status == 409:
        return 409, ""
    if status != 200:
        print(f"payment failed: HTTP {status}: {value}", file=sys.stderr)
        return 503, ""
    stored_fingerprint, code, body = json.loads(value)
    return (code, body) if stored_fingerprint == fingerprint else (422, "")


def serve(charge: Charge) -> None:
    """Serves POST /payments until SIGTERM."""

    class Handler(BaseHTTPRequestHandler):
        timeout = 10  # seconds for which a silent client keeps its thread

        def do_POST(self) -> None:
            length = self.headers.get("Content-Length", "0")
            if self.path != "/payments":
                return self.send_error(404)
            if not length.isdecimal() or int(length) > ORDER_BYTES_MAX:
                return self.send_error(413)
            order = self.rfile.read(int(length))
            if len(order) < int(length):
                return self.send_error(400)
            status, body = pay(charge, self.headers.get("Idempotency-Key", ""), order)
            self.send_response(status)
            self.send_header("Content-Length", str(len(body.encode())))
            self.end_headers()
            self.wfile.write(body.encode())

    class Server(ThreadingHTTPServer):
        daemon_threads = False  # closing the server waits for the requests in progress
        request_queue_size = 1024

    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    host, port = os.environ.get("HTTP", "127.0.0.1:8080").rsplit(":", 1)
    with Server((host, int(port)), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        print(f"HTTP at {host}:{server.server_port}", flush=True)
        stop.wait()
        print("draining", flush=True)
        deadline = threading.Timer(DRAIN_TIMEOUT, os._exit, [0])
        deadline.daemon = True
        deadline.start()
        server.shutdown()


if __name__ == "__main__":
    serve(charge_card)
