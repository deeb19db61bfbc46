#!/bin/sh
# Saves a backup in $BACKUPS, and keeps the newest $KEEP. once-backup.service sets the variables.
set -eu
mkdir -p "$BACKUPS" "$TEXTFILES"
cd "$BACKUPS"

# A ticket for one namespace cannot take a backup.
unset ONCE_NAMESPACE

# A stored ticket would stop working after a restore, which replaces the secret.
ONCE_TICKET=$(once ticket --may admin --name backup)
export ONCE_TICKET

# This verifies the file. With a fixed name, it also removes what a killed run left. After a boot,
# the timer may fire before the voters are up.
once backup --answer-within 10m next
backup=once-$(date -u +%Y%m%d-%H%M%S).backup

# Encrypt and upload here with your own tools. If they fail, so does the unit, whose next runs
# displace no backup. For example:
#   encrypt < next > sealed
#   upload sealed "$backup"

mv next "$backup"
# The pattern matches only the names above, and spares a file that you have named.
ls -r once-[0-9]???????-[0-9]?????.backup | tail -n "+$((KEEP + 1))" | xargs rm -f

# node_exporter reports the time of this file, which the alerting rule reads.
touch "$TEXTFILES/once-backup.prom"
