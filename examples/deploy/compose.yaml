# One host, no server: `up` starts the app when the migration is done. `run --rm archiver` archives
# once a day, however often it is called. The volume holds the task state.
#
# `once` is the entrypoint, so any command given after `migrate` or `archiver`, even a dry run, counts
# as the migration or as the day's archive. To run a command without `once`, replace the entrypoint:
#   docker compose run --rm --entrypoint env archiver COMMAND
x-once: &once
  image: my-app:latest # with COPY --from=once /once /usr/local/bin/once
  restart: "no"
  environment:
    ONCE_STATE_DIR: /state
  volumes:
    - state:/state

services:
  migrate:
    <<: *once
    entrypoint: ["once", "run", "migrate-v42", "--fail-on-signal", "--"]
    command: ["run-migrations"]
  app:
    image: my-app:latest
    restart: unless-stopped
    depends_on:
      migrate:
        condition: service_completed_successfully
  archiver:
    <<: *once
    image: audit-archiver:1.0.0 # with the binary, as above
    profiles: [jobs] # `up` does not start it.
    entrypoint: ["once", "run", "archiver", "--every", "day", "--"]
    command: ["python", "-m", "archiver.main", "--config", "/app/config.yaml"]
  once: # docker compose run --rm once list
    <<: *once
    profiles: [jobs]
    entrypoint: ["once"]

volumes:
  state:
