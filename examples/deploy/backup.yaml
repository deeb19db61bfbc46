# A daily backup of the service of service.yaml, as docs/deploy.md#taking-a-backup describes. Set
# your image's name below, and load backup-alerts.yaml into Prometheus.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: orders-backups
spec:
  # If the default class is local to a node, name one that is not. Otherwise the backups can be lost
  # together with a voter.
  # storageClassName: CLASS
  accessModes: [ReadWriteOnce]
  # Seven backups and the next one, of voters with volumes of 1 GiB.
  resources: {requests: {storage: 6Gi}}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: orders-backup
spec:
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: 21600 # A run that hangs must not block the next one.
      template:
        spec:
          restartPolicy: Never
          securityContext:
            runAsUser: 65532 # Set this to the user of your image.
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            runAsNonRoot: true
            seccompProfile: {type: RuntimeDefault}
          containers:
          - name: backup
            image: orders:latest
            command:
            - sh
            - -euc
            - |
              PATH=$PATH:/ # The image of the CLI has it at /once.
              cd /backups

              # A stored ticket would stop working after a restore, which replaces the secret.
              ONCE_TICKET=$(once ticket --may admin --name backup)
              export ONCE_TICKET

              # This verifies the file. With a fixed name, it also removes what a killed run left.
              once backup next
              backup=orders-$(date -u +%Y%m%d-%H%M%S).backup

              # Encrypt and upload here with your own tools. If they fail, so does the Job, whose
              # retries displace no backup. For example:
              #   encrypt < next > sealed
              #   upload sealed "$backup"

              mv next "$backup"
              # The pattern matches only the names above, and spares a file that you have named.
              ls -r orders-[0-9]???????-[0-9]?????.backup | tail -n "+$((KEEP + 1))" | xargs rm -f
            resources: {requests: {memory: 128Mi}, limits: {memory: 1Gi}}
            securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
            env:
            - {name: KEEP, value: "7"}
            - {name: ONCE_CLUSTER, value: once} # RAFT_ONCE_NETWORK, if you have set that.
            - {name: ONCE_VOTERS, value: "orders-0=orders-0:7400,orders-1=orders-1:7400,orders-2=orders-2:7400"}
            - {name: ONCE_SECRET_FILE, value: /etc/orders/secret}
            volumeMounts:
            - {name: backups, mountPath: /backups}
            - {name: secret, mountPath: /etc/orders, readOnly: true}
          volumes:
          - name: backups
            persistentVolumeClaim: {claimName: orders-backups}
          - name: secret
            secret: {secretName: orders-secret, defaultMode: 0440}
