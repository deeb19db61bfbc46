#!/bin/sh
# Copies a backup from Kubernetes into this directory, verifies it, and prints its name:
#   sh copy-backup.sh             the newest that backup.yaml has taken; it also lists the others
#   sh copy-backup.sh FILE        one of those, or another file on their volume
#   sh copy-backup.sh --voter 0   a new one, of the data on the volume of this stopped voter
name=orders

set -eu
umask 077
pod=$name-copy
remove_pod() { kubectl delete pod $pod --ignore-not-found >&2; }
trap remove_pod EXIT
trap 'exit 1' HUP INT TERM

# Starts a temporary pod with this claim. It is like a voter's, but only sleeps, and it needs neither
# the secret nor a node of its own.
start_pod() {
    remove_pod
    spec=$(kubectl get statefulset $name -o jsonpath='{.spec.template.spec}')
    printf '{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "%s"}, "spec": %s}' $pod "$spec" |
        kubectl patch --local -f - -o yaml -p "
            spec:
              terminationGracePeriodSeconds: 1
              affinity: null
              containers:
              - name: $name
                command: [sleep, '86400']
                args: null
                lifecycle: null
                livenessProbe: null
                readinessProbe: null
                startupProbe: null
                volumeMounts: [{name: data, mountPath: /volume}]
              volumes:
              - {name: data, persistentVolumeClaim: {claimName: $1}}
              - {name: secret, secret: {optional: true}}" |
        kubectl create -f - >&2
    kubectl wait pod $pod --for condition=Ready --timeout 5m >&2
}

if [ "${1:-}" = --voter ]; then
    voter=$name-${2:?name the number of the voter}
    backup=$voter.$(date -u +%Y%m%d-%H%M%S).backup
    kubectl wait pod "$voter" --for delete --timeout 5m >&2
    start_pod "data-$voter"

    kubectl exec $pod -- sh -euc 'PATH=$PATH:/
        trap "rm -f /volume/copy" EXIT
        once backup --data-dir "${RAFT_ONCE_DATA_DIR:-$ONCE_DATA_DIR}" /volume/copy >&2
        cat /volume/copy' > "$backup.partial"
else
    start_pod $name-backups
    # A file that you name can be copied even if the CronJob has left none.
    backups=$(kubectl exec $pod -- sh -c "cd /volume && ls $name-[0-9]???????-[0-9]?????.backup") ||
        [ $# -gt 0 ]
    echo "$backups" >&2

    backup=${1:-$(echo "$backups" | tail -n 1)}
    kubectl exec $pod -- cat "/volume/$backup" > "$backup.partial"
fi

once inspect "$backup.partial" > /dev/null
mv "$backup.partial" "$backup"
echo "$backup"
