"""Rows that load one follower's HTTP port with writes, each on a connection of its own."""

import asyncio
import resource
import select
import socket
import statistics
import time
import uuid
from collections import Counter
from dataclasses import dataclass
from typing import Any

# The status of a request that got no response.
NO_RESPONSE = 0
TIMED_OUT = -1

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@dataclass
class Follower:
    """The clients' view of one voter of `cluster`."""

    cluster: Any

    @classmethod
    def start(cls, cluster: Any) -> "Follower":
        cluster.start()
        if not cluster.wait_until_writable():
            raise RuntimeError("the cluster did not bootstrap")
        leader = cluster.leader()
        cluster.lab.enter(next(voter for voter in cluster.processes if voter != leader))
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        return cls(cluster)

    async def connect(self) -> Streams:
        return await asyncio.open_connection("127.0.0.1", self.cluster.API_PORT)

    def request(self, value: str = "1") -> bytes:
        line, headers, body = self.cluster.put_request(uuid.uuid4().hex, value)
        headers = {
            **headers,
            "Host": "localhost",
            "Connection": "close",
            "Content-Length": len(body),
        }
        head = "".join(f"{name}: {text}\r\n" for name, text in headers.items())
        return f"{line} HTTP/1.1\r\n{head}\r\n{body}".encode()

    async def write(
        self, timeout: float, streams: "Streams | None" = None
    ) -> tuple[int, float]:
        """Writes a new key. Returns the status and the latency."""

        async def exchange() -> int:
            reader, writer = streams or await self.connect()
            try:
                writer.write(self.request())
                response = await reader.read()
                return int(response[9:12] or NO_RESPONSE)
            finally:
                writer.close()

        start = time.monotonic()
        try:
            status = await asyncio.wait_for(exchange(), timeout)
        except TimeoutError:
            status = TIMED_OUT
        except OSError:
            status = NO_RESPONSE
        return status, time.monotonic() - start

    def voters_up(self) -> str:
        return str(
            sum(process.poll() is None for process in self.cluster.processes.values())
        )


def summarize(results: list[tuple[int, float]], seconds: int = 1) -> dict[str, str]:
    counts = Counter(status for status, _ in results)
    succeeded, refused = counts[200], counts[429] + counts[503]
    latencies = [latency for status, latency in results if status == 200]
    return {
        "Succeeded": f"{succeeded // seconds:,}",
        "Refused": f"{refused // seconds:,}",
        "No response": f"{(len(results) - succeeded - refused) // seconds:,}",
        "Median success (ms)": f"{1000 * statistics.median(latencies):.0f}"
        if latencies
        else "none",
    }


@dataclass
class FixedRate:
    """An open load: each write starts when it is due. Only those of the second half count."""

    per_second: int
    fsync_ms: int = 50

    is_cpu_bound = True
    DURATION_S = 10
    TIMEOUT_S = 2

    def __str__(self) -> str:
        return f"{self.per_second:,} writes/s, {self.fsync_ms} ms fsync, 2 s timeout; per second"

    def measure(self, cluster: Any, _rounds: int) -> dict[str, str]:
        follower = Follower.start(cluster)
        cluster.lab.set_fsync(self.fsync_ms)
        results = self.offer(follower)
        return summarize(results[len(results) // 2 :], self.DURATION_S // 2)

    def offer(self, follower: Follower) -> list[tuple[int, float]]:
        """Uses epoll directly, because asyncio would take a whole core from the servers."""
        total, start, poller = (
            self.per_second * self.DURATION_S,
            time.monotonic(),
            select.epoll(),
        )
        results: list[tuple[int, float]] = []
        # By descriptor, oldest first: the socket, the index of its result, and when it started.
        pending: dict[int, tuple[socket.socket, int, float]] = {}

        def finish(descriptor: int, status: int) -> None:
            client, index, started_at = pending.pop(descriptor)
            results[index] = status, time.monotonic() - started_at
            client.close()

        while len(results) < total or pending:
            elapsed = time.monotonic() - start
            if len(results) < total and elapsed - len(results) / self.per_second > 0.5:
                raise RuntimeError("this machine cannot generate the load")
            for index in range(
                len(results), min(total, int(elapsed * self.per_second))
            ):
                client = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
                client.connect_ex(("127.0.0.1", follower.cluster.API_PORT))
                pending[client.fileno()] = client, index, time.monotonic()
                results.append((TIMED_OUT, 0))
                poller.register(client, select.EPOLLOUT)
            for descriptor, events in poller.poll(0):
                client = pending[descriptor][0]
                try:
                    if events & select.EPOLLOUT:
                        client.send(follower.request())
                        poller.modify(client, select.EPOLLIN)
                    else:
                        finish(descriptor, int(client.recv(4_096)[9:12] or NO_RESPONSE))
                except OSError:
                    finish(descriptor, NO_RESPONSE)
            while (
                pending
                and pending[oldest := next(iter(pending))][2] + self.TIMEOUT_S
                < time.monotonic()
            ):
                finish(oldest, TIMED_OUT)
            time.sleep(0.002)
        return results


class Burst:
    """Clients that all connect before the first one sends, as those of an event loop do."""

    is_cpu_bound = True
    CLIENTS = 5_000

    def __str__(self) -> str:
        return f"{self.CLIENTS:,} clients connect, then send"

    def measure(self, cluster: Any, _rounds: int) -> dict[str, str]:
        return asyncio.run(self.send(Follower.start(cluster)))

    async def send(self, follower: Follower) -> dict[str, str]:
        connections = await asyncio.gather(
            *(follower.connect() for _ in range(self.CLIENTS))
        )
        return summarize(
            await asyncio.gather(
                *(follower.write(30, streams) for streams in connections)
            )
        )


class FewFiles:
    """More clients than descriptors. The slow ones send a byte a second, and reconnect if they are closed."""

    is_cpu_bound = True
    FILES_MAX = 1_024
    PROMPT = 8_000
    SLOW = 2_000

    def __str__(self) -> str:
        return f"{self.PROMPT:,} clients beside {self.SLOW:,} slow uploads; {self.FILES_MAX:,} files"

    def measure(self, cluster: Any, _rounds: int) -> dict[str, str]:
        cluster.launcher = ["prlimit", f"--nofile={self.FILES_MAX}"]
        follower = Follower.start(cluster)
        return {**asyncio.run(self.send(follower)), "Voters up": follower.voters_up()}

    async def send(self, follower: Follower) -> dict[str, str]:
        uploads = [
            asyncio.create_task(self.upload_slowly(follower)) for _ in range(self.SLOW)
        ]
        await asyncio.sleep(2)
        results = await asyncio.gather(
            *(follower.write(30) for _ in range(self.PROMPT))
        )
        for upload in uploads:
            upload.cancel()
        return summarize(results)

    async def upload_slowly(self, follower: Follower) -> None:
        while True:
            try:
                reader, writer = await follower.connect()
            except OSError:
                await asyncio.sleep(1)
                continue
            writer.write(follower.request("x" * 4_000)[:-1_000])
            while not (reader.at_eof() or writer.is_closing()):
                writer.write(b"x")
                await asyncio.sleep(1)
            writer.close()
