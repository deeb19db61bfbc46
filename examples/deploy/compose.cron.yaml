# Cron in a container, the same on every host. `crontab` is the file beside this one.
services:
  cron:
    image: docker:28-cli # Has crond and the Docker CLI.
    restart: unless-stopped
    command: ["crond", "-f", "-c", "/etc/crontabs"]
    environment: # This crond ignores the variables in a crontab. Its time zone is UTC.
      ONCE_TICKET_FILE: /run/once/ticket # Omit on a single host.
      ONCE_STATE_DIR: /state
    volumes:
      - ./crontab:/etc/crontabs/root:ro
      - ./ticket:/run/once/ticket:ro # Omit on a single host.
      - /usr/local/bin/once:/usr/local/bin/once:ro
      - /var/run/docker.sock:/var/run/docker.sock
      - state:/state

volumes:
  state:
