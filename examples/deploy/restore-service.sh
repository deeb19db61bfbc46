#!/bin/sh
# Restores a backup into the service of service.yaml, as docs/deploy.md#restoring-a-backup describes:
#   sh restore-service.sh orders.backup
# Every value that the backup lacks is lost. The script deletes no data, and can be run again.
name=orders

set -eu
backup=${1:?name the backup to restore}
now=$(date +%Y%m%d-%H%M%S)
once inspect "$backup"

# Says how to give up a node and its volume. Scaling down comes first, so that no voter starts
# with a new volume meanwhile.
give_up() {
    echo "$1
Bring the node back, or add one if there are too few. If a node is permanently gone, run these
commands, the last one only for a volume that is gone with it, and then this script again:
  kubectl scale statefulset $name --replicas 0
  kubectl delete node NODE
  kubectl delete pvc data-$name-NUMBER" >&2
    exit 1
}

# Starts a temporary pod, which is like that of the voter with this number but only sleeps. Its labels
# subject it to the voters' anti-affinity, so that two new volumes are never created on one node.
start_pod() {
    pod=$name-restore-$1
    spec=$(kubectl get statefulset $name -o jsonpath='{.spec.template.spec}')
    printf '{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "%s"}, "spec": %s}' $pod "$spec" |
        kubectl patch --local -f - -o yaml -p "
            metadata:
              labels: {app: $name, role: restore, statefulset.kubernetes.io/pod-name: $pod}
            spec:
              terminationGracePeriodSeconds: 1
              readinessGates: [{conditionType: never-ready}] # No Service sends it requests.
              containers:
              - name: $name
                command: [sleep, '86400']
                args: null
                lifecycle: null
                livenessProbe: null
                readinessProbe: null
                startupProbe: null
              volumes:
              - {name: data, persistentVolumeClaim: {claimName: data-$name-$1}}
              - {name: secret, secret: {optional: true}}" |
        kubectl create -f -
    kubectl wait pod $pod --for condition=ContainersReady --timeout 5m ||
        give_up "No pod starts with the claim data-$name-$1: see \`kubectl describe pod $pod\`."
}

# The StatefulSet would create a missing claim only together with a voter.
create_claim() {
    spec=$(kubectl get statefulset $name -o jsonpath='{.spec.volumeClaimTemplates[0].spec}')
    printf '{"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "%s", "labels": {"app": "%s"}}, "spec": %s}' data-$name-$1 $name "$spec" |
        kubectl create -f -
}

wait_until_running() {
    kubectl wait pod "$1" --for create --timeout 10m
    kubectl wait pod "$1" --for jsonpath='{.status.phase}'=Running --timeout 10m
}

# Runs a command in a pod, with the settings of a service or of `once serve`.
settings='PATH=$PATH:/
    dir=${RAFT_ONCE_DATA_DIR:-$ONCE_DATA_DIR}
    export ONCE_CLUSTER="${RAFT_ONCE_NETWORK:-${ONCE_CLUSTER:-once}}"
    export ONCE_VOTERS="${RAFT_ONCE_VOTERS:-$ONCE_VOTERS}"
    export ONCE_SECRET_FILE="${RAFT_ONCE_SECRET_FILE:-$ONCE_SECRET_FILE}"'
on() { kubectl exec -i "$1" -- sh -euc "$settings; $2"; }

# 1. Change nothing if a pod is on a dead node, where it would never stop, or if a voter has no node,
# which usually means that its volume is gone. Without permission to read nodes, assume the best.
pods=$(kubectl get pod -l app=$name -o jsonpath='{range .items[*]}{.metadata.name}:{.spec.nodeName} {end}')
for entry in $pods; do
    pod=${entry%:*} node=${entry#*:}
    case $entry in
    $name-[012]:) give_up "The pod $pod has no node: see \`kubectl describe pod $pod\`." ;;
    *:) continue ;;
    esac

    condition='{.status.conditions[?(@.type=="Ready")].status}'
    is_ready=$(kubectl get node "$node" --ignore-not-found -o jsonpath="$condition") || is_ready=True
    [ "$is_ready" = True ] || give_up "The pod $pod is on the node $node, which is not ready."
done

trap 'echo "The restore is incomplete. Start no replica by hand; run this script again." >&2' EXIT
trap 'exit 1' HUP INT TERM

# 2. Stop the observers, the voters, and the temporary pods of an interrupted run. An annotation keeps
# the number of observers until the restore is complete.
observers=$(kubectl get deployment $name-observers --ignore-not-found -o name)
if [ -n "$observers" ]; then
    count=$(kubectl get "$observers" -o jsonpath='{.spec.replicas}')
    [ "$count" = 0 ] || kubectl annotate --overwrite "$observers" replicas-before-restore="$count"
    kubectl scale "$observers" --replicas 0
fi
kubectl scale statefulset $name --replicas 0
kubectl delete pod -l app=$name --wait=false
kubectl wait pod -l app=$name --for delete --timeout 10m

# 3. Mount every volume. Those that exist come first, because a new one could take their only node.
new=
for number in 0 1 2; do
    phase=$(kubectl get pvc data-$name-$number --ignore-not-found -o jsonpath='{.status.phase}')
    [ -n "$phase" ] || create_claim $number
    if [ "$phase" = Bound ]; then start_pod $number; else new="$new $number"; fi
done
for number in $new; do start_pod "$number"; done

# 4. Create a new secret, which shuts out the old voters and their tickets.
once secret --out "secret.$now"
kubectl delete secret $name-secret --ignore-not-found
kubectl create secret generic $name-secret --from-file=secret="secret.$now"

# 5. Restore the first voter. Only then move the data of the others aside.
move_aside="[ ! -e \$dir ] || mv \$dir \$dir.old.$now"
on $name-restore-0 "
    rm -rf \$dir.new
    (umask 077; cat > \$dir.backup)
    once restore \$dir.backup --voter $name-0 --data-dir \$dir.new
    rm \$dir.backup
    $move_aside
    mv \$dir.new \$dir
    sync" < "$backup"
on $name-restore-1 "$move_aside; sync" < /dev/null
on $name-restore-2 "$move_aside; sync" < /dev/null
kubectl delete pod -l app=$name,role=restore

# 6. Start the first voter, and wait until it leads.
admin='ticket=$(once ticket --may admin); ONCE_TICKET=$ticket once --answer-within 10m'
kubectl scale statefulset $name --replicas 1
wait_until_running $name-0
on $name-0 "$admin members" < /dev/null

# 7. Start the other voters without data, and add them. Then start the observers.
kubectl scale statefulset $name --replicas 3
wait_until_running $name-1
wait_until_running $name-2
on $name-0 "$admin members set \$ONCE_VOTERS" < /dev/null
if [ -n "$observers" ]; then
    count=$(kubectl get "$observers" -o jsonpath='{.metadata.annotations.replicas-before-restore}')
    kubectl scale "$observers" --replicas "${count:-0}"
    kubectl annotate "$observers" replicas-before-restore-
fi

trap - EXIT
echo "The service is back. Its new secret is in secret.$now."
