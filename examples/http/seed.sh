#!/bin/sh
# Prints a secret that all hosts share: the one that the first host proposed. Run on each host:
#
#   ONCE_URLS="http://127.0.0.1:7402 http://10.0.0.2:7402" ONCE_TICKET_FILE=ticket ./seed.sh session-key
#
# With the command `once`, this is one line: once cell session-key "$(openssl rand -hex 32)"
set -eu
new=$(od -An -N32 -tx1 /dev/urandom | tr -d ' \n')
for url in $ONCE_URLS; do
    # The ticket and the secret go through a pipe, because other users can see arguments.
    curl --config - --silent --show-error --fail --max-time 15 "$url/api/cells/$1" <<END && exit
request = PUT
header = "Authorization: Bearer $(cat "$ONCE_TICKET_FILE")"
data-binary = "$new"
END
done
echo "no voter responded" >&2
exit 1
