# One host, no server: `up` starts the app when the migration is done. `run --rm archiver` archives
# once a day, however often it is called. The volume holds the task state.
#
# A command given after `migrate` or `archiver` counts as the migration or as the day's archive,
# unless it has the argument `--dry-run`.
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
    entrypoint:
      - sh
      - -c
      - |
        for argument; do [ "$$argument" != --dry-run ] || exec "$$@"; done
        exec once run migrate-v42 -- "$$@"
      - sh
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
    entrypoint:
      - sh
      - -c
      - |
        for argument; do [ "$$argument" != --dry-run ] || exec "$$@"; done
        exec once run archiver --every day --timezone UTC -- "$$@"
      - sh
    command: ["python", "-m", "archiver.main", "--config", "/app/config.yaml"]
  once: # docker compose run --rm once list
    <<: *once
    profiles: [jobs]
    entrypoint: ["once"]

volumes:
  state:
