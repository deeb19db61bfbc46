#!/bin/sh
# Builds a new cluster from the best data that remains. Every value that this data lacks is lost, so
# read docs/recovery.md#recovery-procedure first.
#
# Copy this file into a new directory, edit the next paragraph, and run it with sh.

export ONCE_CLUSTER=once ONCE_VOTERS=a=a.internal:7400,b=b.internal:7400,c=c.internal:7400
first=a others="b c"
dir=/var/lib/once/voter secret=/etc/once/secret
on() { ssh "root@$1" "$2"; }
stop() { on "$1" "systemctl disable --now once"; }
start() { on "$1" "systemctl enable --now --no-block once"; }

set -eu
umask 077
trap 'echo "The recovery is incomplete. Start no voter by hand; run this script again." >&2' EXIT
trap 'exit 1' HUP INT TERM

# Each finished step leaves a file in progress/, so that the next run continues after it.
mkdir -p progress
[ -s progress/now ] || echo "$(date +%Y%m%d-%H%M%S)-$$" > progress/now
now=$(cat progress/now)
save() { sync ./* progress/* .; }
step() { if [ ! -e "progress/$*" ]; then "$@"; save; touch "progress/$*"; save; fi; }

choose() {
    unread=
    # Backups that have been compared are kept, because the hosts' data may change before a rerun.
    round=$(cat progress/round 2> /dev/null || echo 1)
    # The host expands this, to a file beside the directory if that is read-only.
    copy="\$([ -w $dir ] && echo $dir/ || echo $dir.)$now.backup"

    for voter in $first $others; do stop "$voter"; done
    for voter in $first $others; do
        if on "$voter" "ls -d $dir && once backup --data-dir $dir $copy"; then
            on "$voter" "cat $copy" > partial
            mv partial "$voter.$now-$round.backup"
        else
            unread="$unread $voter"
        fi
        on "$voter" "rm -f $copy"
    done

    once inspect *.backup
    echo $((round + 1)) > progress/round
    echo "Voters whose data could not be read (see above):${unread:- none}"
    echo "Type the name of the backup to continue from:"
    read -r choice
    once inspect "$choice" > /dev/null
    echo "$choice" > progress/choice
}

create_credentials() {
    rm -f "secret.$now"
    once secret --out "secret.$now"
    once ticket --secret-file "secret.$now" --name "admin-$now" --may admin > "admin.$now"
    once ticket --secret-file "secret.$now" --name "apps-$now" > "ticket.$now"
}

# The files move within the directory, because it may be a mount point.
move_aside() {
    stop "$1"
    on "$1" "set -e; umask 077; cat > $secret
        [ -d $dir ] || exit 0
        cd $dir; mkdir -p old.$now
        for file in identity *; do
            case \$file in old | old.* | lost+found) continue ;; esac
            [ ! -e \"\$file\" ] || mv \"\$file\" old.$now
        done" < "secret.$now"
}

# The first voter needs its whole disk, because it sends the data to the others.
archive() {
    pack="[ ! -d $dir ] || tar -cf - -C $dir old.$now"
    on "$first" "$pack" > "$first.$now.tar"
    on "$first" "($pack) | cksum" > partial
    cksum < "$first.$now.tar" | cmp - partial
}
remove_archived() { on "$first" "rm -rf $dir/old.$now"; }

restore() {
    on "$first" "set -e; umask 077; mkdir -p $(dirname $dir); rm -rf $dir/new.$now
        if [ -d $dir ]; then copy=$dir/$now.backup; else copy=$dir.$now.backup; fi
        trap 'rm -f \$copy' EXIT
        cat > \$copy
        once restore \$copy --voter $first --data-dir $dir/new.$now" < "$(cat progress/choice)"
}

# The identity moves last, because a voter does not start on data without one.
move_into_place() {
    on "$first" "set -e; cd $dir; mkdir -p new.$now
        for file in new.$now/log new.$now/state* new.$now/*; do
            [ ! -e \$file ] || mv -n \$file .
        done
        rmdir new.$now"
}

# 1. Stop every voter, fetch a backup of each directory that can be read, and choose one.
step choose

# 2. Create a new secret and tickets, which shut out the old voters and applications.
step create_credentials

# 3. Move the first voter's data to this machine, and restore that voter. Only then move the data of
# the others aside.
step move_aside "$first"
step archive "$first"
step remove_archived "$first"
step restore "$first"
step move_into_place "$first"
for voter in $others; do step move_aside "$voter"; done

# 4. Start the first voter, and wait until it leads.
start "$first"
step once --ticket-file "admin.$now" --answer-within 10m members

# 5. Start the other voters without data, and add them.
for voter in $others; do start "$voter"; done
once --ticket-file "admin.$now" --answer-within 10m members set "$ONCE_VOTERS"

mv progress "finished.$now"
trap - EXIT
echo "The cluster is back. Its tickets are admin.$now and ticket.$now."
