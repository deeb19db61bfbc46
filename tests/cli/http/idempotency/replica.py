"""Runs examples/http/idempotency.py with a charge that the tests observe and delay."""

import sys
import time
from pathlib import Path

import idempotency

NAME = sys.argv[1]


def charge(key: str, order: bytes) -> idempotency.Response:
    """Records the replica's name in the key's ledger, and returns the whole ledger."""
    ledger = Path(f"{key}.ledger")
    with ledger.open("a") as file:
        file.write(NAME)
    receipt = f"charged by {ledger.read_text()}"
    while order == b"slow" and not Path("finish").exists():
        time.sleep(0.01)
    if order == b"fails at a" and NAME == "a":
        raise ConnectionError("the provider is unreachable")
    return 201, {b"huge": "x" * (1 << 20), b"silent": ""}.get(order, receipt)


idempotency.serve(charge)
