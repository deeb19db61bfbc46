#!/bin/sh
# Restores a backup into the service of service.yaml, as docs/deploy.md#restoring-a-backup describes:
#   sh restore-service.sh orders.backup
# Every value that the backup lacks is lost. The script deletes no data, and can be run again.
name=orders

set -eu
backup=${1:?name the backup to restore}
now=$(date +%Y%m%d-%H%M%S)
once inspect "$backup"

trap 'echo "The restore is incomplete. Start no replica by hand; run this script again." >&2' EXIT
trap 'exit 1' HUP INT TERM

# Runs a command in a temporary pod, which is like that of the voter with this number but only sleeps.
# It has no labels, so that no Service sends it requests.
on_volume() {
    spec=$(kubectl get statefulset $name -o jsonpath='{.spec.template.spec}')
    printf '{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "%s"}, "spec": %s}' \
        $name-restore "$spec" |
        kubectl patch --local -f - -o yaml -p "
            spec:
              terminationGracePeriodSeconds: 1
              containers:
              - name: $name
                command: [sleep, '86400']
                args: null
                lifecycle: null
                livenessProbe: null
                readinessProbe: null
                startupProbe: null
              volumes:
              - {name: data, persistentVolumeClaim: {claimName: data-$name-$1}}" |
        kubectl create -f -
    kubectl wait pod $name-restore --for condition=Ready --timeout 10m

    kubectl exec -i $name-restore -- sh -euc "dir=\$RAFT_ONCE_DATA_DIR; $2"
    kubectl delete pod $name-restore
}

# 1. Stop every replica, and the temporary pod of an interrupted run.
kubectl scale statefulset $name --replicas 0
kubectl wait pod -l app=$name --for delete --timeout 10m
kubectl delete pod $name-restore --ignore-not-found

# 2. Create a new secret, which shuts out the old voters and their tickets.
once secret --out "secret.$now"
kubectl delete secret $name-secret --ignore-not-found
kubectl create secret generic $name-secret --from-file=secret="secret.$now"

# 3. Restore the first voter. Only then move the data of the others aside.
move_aside="[ ! -e \$dir ] || mv \$dir \$dir.old.$now"
on_volume 0 "
    rm -rf \$dir.new
    (umask 077; cat > \$dir.backup)
    once restore \$dir.backup --voter $name-0 --data-dir \$dir.new
    rm \$dir.backup
    $move_aside
    mv \$dir.new \$dir
    sync" < "$backup"
on_volume 1 "$move_aside; sync" < /dev/null
on_volume 2 "$move_aside; sync" < /dev/null

# 4. Start the first voter, and wait until it leads. Otherwise all could start without data.
admin='export ONCE_CLUSTER=${RAFT_ONCE_NETWORK:-once} ONCE_VOTERS=$RAFT_ONCE_VOTERS
    ticket=$(once ticket --may admin --secret-file $RAFT_ONCE_SECRET_FILE)
    ONCE_TICKET=$ticket once --answer-within 10m'
kubectl scale statefulset $name --replicas 1
kubectl wait pod $name-0 --for create --timeout 10m
kubectl wait pod $name-0 --for jsonpath='{.status.phase}'=Running --timeout 10m
kubectl exec $name-0 -- sh -euc "$admin members"

# 5. Start the other voters without data, and add them.
kubectl scale statefulset $name --replicas 3
kubectl exec $name-0 -- sh -euc "$admin members set \$ONCE_VOTERS"

trap - EXIT
echo "The service is back. Its new secret is in secret.$now."
