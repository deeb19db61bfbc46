# Use this file on each of three hosts, with a `.env` file beside it that identifies the host:
#   ONCE_VOTER=a
#   HOST_ADDRESS=10.0.0.1
#   ONCE_VOTERS=a=a.internal:7400,b=b.internal:7400,c=c.internal:7400
#
# The voters of a new cluster are unhealthy until you run this by hand, on one of the hosts:
#   docker compose exec -T voter /once init
services:
  voter:
    image: once:latest
    restart: unless-stopped
    command: ["serve"]
    init: true # Reaps the orphaned processes of jobs.
    stop_grace_period: 1m # Running jobs get time to finish.
    mem_limit: 1g # Add what the commands of jobs need.
    environment:
      ONCE_VOTER: ${ONCE_VOTER}
      ONCE_VOTERS: ${ONCE_VOTERS}
      ONCE_SECRET_FILE: /run/once/secret
      ONCE_BIND: 0.0.0.0:7400
      ONCE_HEALTH: 127.0.0.1:7401
    ports:
      - "${HOST_ADDRESS}:7400:7400/udp"
    volumes:
      - voter:/state
      - ./secret:/run/once/secret:ro
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "-", "http://127.0.0.1:7401/readyz"]
  archiver:
    image: audit-archiver:1.0.0 # with COPY --from=once /once /usr/local/bin/once
    restart: "no"
    profiles: [jobs] # `up` does not start it.
    # A command counts as the day's archive, unless it has the argument `--dry-run`.
    entrypoint:
      - sh
      - -c
      - |
        for argument; do [ "$$argument" != --dry-run ] || exec "$$@"; done
        exec once run archiver --every day --timezone UTC -- "$$@"
      - sh
    command: ["python", "-m", "archiver.main", "--config", "/app/config.yaml"]
    environment:
      ONCE_TICKET_FILE: /run/once/ticket
      ONCE_STATE_DIR: /state # Keeps an outcome until a quorum is available.
    volumes:
      - archiver:/state
      - ./ticket:/run/once/ticket:ro

volumes:
  voter:
  archiver:
