#!/usr/bin/env python3
"""One of many processes leads. If it dies, another one goes on. Start this on each host:

    ONCE_URLS=http://127.0.0.1:7402,http://10.0.0.2:7402 ONCE_TICKET_FILE=ticket ./leader.py 10.0.0.1:8080
"""
import os
import signal
import sys
import time
import uuid

import requests

URLS = os.environ["ONCE_URLS"].split(",")  # of all voters, the nearest first
TICKET = open(os.environ["ONCE_TICKET_FILE"], encoding="utf-8-sig").read().strip()
NAMESPACE = os.environ.get("ONCE_NAMESPACE") or None  # by default the voter's
TTL = int(os.environ.get("TTL", 15))  # seconds until another process takes over from a dead one
ADDRESS = sys.argv[1]  # others read it in the lease
ID = uuid.uuid4().hex  # new at each start, so that no two processes have the same


def ask(method, path="", *, params, data=None, wait=0):
    """The answer of the first voter that has one, or None."""
    for url in URLS:
        try:
            answer = requests.request(
                method,
                f"{url}/api/leases/leader{path}",
                headers={"Authorization": f"Bearer {TICKET}"},
                timeout=(1, TTL / 5 + wait),
                params={**params, "namespace": NAMESPACE},
                data=data,
            )
        except requests.RequestException:
            continue  # this voter is down
        status = answer.status_code
        if status == 429 or (status >= 500 and status != 507):
            continue  # another voter may respond; a proxy reports a dead one as 502 or 504
        if not answer.ok:
            sys.exit(f"HTTP {status}: {answer.text}")  # the ticket is wrong, for example
        return answer.json()
    return None


def work(token):
    """A short piece of the work. Send the token along, and let your database refuse smaller ones."""
    print(f"{ADDRESS} leads with token {token}", flush=True)
    time.sleep(0.2)


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
token = None  # of the last lease that this process held
try:
    while True:
        asked = time.monotonic()
        lease = ask("PUT", params={"id": ID, "ttl": f"{TTL}s"}, data=ADDRESS)
        if lease is None:
            time.sleep(0.5)  # no majority answers, so nobody may work
        elif lease["mine"]:
            token = lease["token"]
            while time.monotonic() < asked + TTL / 3:
                work(token)
        else:
            ask("GET", wait=30, params={"wait": "30s", "token": lease["token"]})
finally:
    if token:  # with the token, a delayed release cannot free a later lease
        ask("POST", "/release", params={"id": ID, "token": token})
