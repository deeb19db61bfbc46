#!/usr/bin/env python3
"""Leader election over HTTP: one process leads, and another takes over if it dies. Run on each host:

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
WAIT = min(TTL / 3, 30)  # a frozen voter is noticed only after this, so it must be below the TTL
ADDRESS = sys.argv[1]  # published as the value of the lease
ID = uuid.uuid4().hex  # new at each start, so that it is unique to this process


def send(method, path="", *, params, data=None, wait=0):
    """Returns the response of the first voter that has one, or None."""
    for url in list(URLS):
        try:
            response = requests.request(
                method,
                f"{url}/api/leases/leader{path}",
                headers={"Authorization": f"Bearer {TICKET}"},
                timeout=(1, TTL / 5 + wait),
                params={**params, "namespace": NAMESPACE},
                data=data,
            )
            status = response.status_code
        except requests.RequestException:
            status = 503  # this voter is down or frozen
        if status == 429 or (status >= 500 and status != 507):  # a proxy sends 502 or 504
            URLS.append(URLS.pop(0))  # from now on, try this voter last
            continue
        if not response.ok and status != 409:  # 409 describes the process that leads instead
            sys.exit(f"HTTP {status}: {response.text}")  # the ticket is wrong, for example
        return response.json()
    return None


def work(token):
    """Does a short step of the work. Send the fencing token, and have your database reject lower ones."""
    print(f"{ADDRESS} leads with token {token}", flush=True)
    time.sleep(0.2)


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
token = None  # of the last lease that this process held
try:
    while True:
        sent_at = time.monotonic()
        lease = send("PUT", params={"id": ID, "ttl": f"{TTL}s"}, data=ADDRESS)
        if lease is None:
            time.sleep(0.5)  # there is no quorum, so no process may work
        elif lease["mine"]:
            token = lease["token"]
            while time.monotonic() < sent_at + TTL / 3:
                work(token)
        else:
            send("GET", wait=WAIT, params={"wait": f"{round(WAIT * 1000)}ms", "token": lease["token"]})
finally:
    if token:  # with the token, a delayed release cannot free a later lease
        send("POST", "/release", params={"id": ID, "token": token})
