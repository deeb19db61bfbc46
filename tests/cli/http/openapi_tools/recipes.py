"""The recipes of docs/http.md and docs/jobs.md, through the client that was generated from the API."""
import os
from concurrent.futures import ThreadPoolExecutor

from once_client import AuthenticatedClient
from once_client.api.api import list_leases, list_tasks, status
from once_client.api.cells import read_cell, read_key, write_cell, write_key
from once_client.api.expiring_maps import read_expiring_key, write_expiring_key
from once_client.api.jobs import (
    apply_job,
    create_job,
    delete_job,
    get_job,
    job_history,
    list_jobs,
    pause_job,
    resume_job,
    run_job,
)
from once_client.api.leases import hold_lease, release_lease, show_lease
from once_client.api.overview import overview
from once_client.api.reservations import (
    release_cell,
    release_expiring_key,
    release_key,
    reserve_cell,
    reserve_expiring_key,
    reserve_key,
)
from once_client.models import Error, JobType, NewJob, OnFailure
from once_client.types import File

client = AuthenticatedClient(os.environ["URL"], os.environ["TOKEN"], raise_on_unexpected_status=True)


def cells_and_maps():
    assert isinstance(read_cell.sync("first", client=client), Error)
    for value, won in [(b"web-1", "true"), (b"web-2", "false")]:
        response = write_cell.sync_detailed("first", client=client, body=File(value))
        assert (response.parsed.payload.read(), response.headers["Once-Won"]) == (b"web-1", won)

    seed = bytes(range(256))
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(read_cell.sync, "prod/seed", client=client, wait="30s")
        write_cell.sync("prod/seed", client=client, body=File(seed), id="host-1")
        assert waiting.result().payload.read() == seed

    write_key.sync("owners", "shard/7", client=client, body=File(b"web-1"))
    assert read_key.sync("owners", "shard/7", client=client).payload.read() == b"web-1"


def expiring_maps():
    assert isinstance(read_expiring_key.sync("webhooks", "evt-1", client=client), Error)
    for id, won in [("web-1", "true"), ("web-2", "false")]:
        response = write_expiring_key.sync_detailed("webhooks", "evt-1", client=client, body=File(b"seen"), ttl="24h", id=id)
        assert response.headers["Once-Won"] == won
    assert read_expiring_key.sync("webhooks", "evt-1", client=client).payload.read() == b"seen"


def reservations() -> None:
    for reserve, release, path in [
        (reserve_cell, release_cell, ["report"]),
        (reserve_key, release_key, ["reports", "may"]),
        (reserve_expiring_key, release_expiring_key, ["webhooks", "evt-2"]),
    ]:
        first = reserve.sync(*path, client=client, id="first", hold="1h")
        assert reserve.sync_detailed(*path, client=client, id="second").status_code == 409
        assert release.sync_detailed(*path, client=client, id="first").status_code == 204
        assert reserve.sync(*path, client=client, id="second", wait="30s").token > first.token
    write_expiring_key.sync("webhooks", "evt-2", client=client, body=File(b"done"), ttl="24h", id="second")
    assert reserve_expiring_key.sync("webhooks", "evt-2", client=client, id="third").payload.read() == b"done"


def leader_election():
    def hold(id):
        return hold_lease.sync_detailed("leader", client=client, id=id, ttl="1h", body=File(id.encode()))

    first = hold("web-1").parsed
    assert first.mine and hold("web-1").parsed.token == first.token
    refused = hold("web-2")
    assert (refused.status_code, refused.parsed.holder) == (409, "web-1")
    assert [lease.name for lease in list_leases.sync(client=client).leases] == ["leader"]

    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(show_lease.sync, "leader", client=client, wait="30s", token=first.token)
        release_lease.sync("leader", client=client, id="web-1", token=first.token)
        assert waiting.result().holder is None
    assert hold("web-2").parsed.token > first.token


def jobs():
    report = NewJob(
        schedule="0 0 12 * * MON-FRI",
        api="https://example.com/daily-report",
        type_=JobType.AT_MOST_ONCE,
        is_recurring=True,
        on_failure=OnFailure(api="https://example.com/hook"),
    )
    job = apply_job.sync("report", client=client, body=report)
    assert get_job.sync("report", client=client).on_failure.api == "https://example.com/***"
    assert pause_job.sync("report", client=client).state == "PAUSED"
    assert resume_job.sync("report", client=client).next_.at.endswith("12:00:00Z")
    assert run_job.sync("report", client=client).id == job.id
    assert job_history.sync("report", client=client).executions == []
    assert overview.sync(client=client).jobs.total == 1

    created = {create_job.sync(client=client, body=report, idempotency_key="once").id for _ in range(2)}
    assert delete_job.sync_detailed("report", client=client).status_code == 204
    assert {job.id for job in list_jobs.sync(client=client).jobs} == created


assert status.sync(client=client).leader == "a"
assert list_tasks.sync(client=client).tasks[0]["metadata"]["name"] == "migrate"
cells_and_maps()
expiring_maps()
reservations()
leader_election()
jobs()
print("all recipes passed")
