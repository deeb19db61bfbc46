# Three voters, a Deployment whose replicas wait for one migration, and a daily job. The voters
# need three nodes: two voters on one node would fail together.
#
# First create the secret and the ticket. Keep them safe:
#   once secret --out secret
#   once ticket --name pods --secret-file secret \
#       --voters once-0=once-0:7400,once-1=once-1:7400,once-2=once-2:7400 > ticket
#   kubectl create secret generic once-secret --from-file=secret
#   kubectl create secret generic once-ticket --from-file=ticket
# Apply this file. The voters of a new cluster are not ready until you run this by hand:
#   kubectl wait pod once-0 --for create --timeout 10m
#   kubectl wait pod once-0 --for jsonpath='{.status.phase}'=Running --timeout 10m
#   kubectl exec once-0 -- /once init --answer-within 10m
#
# The names of the voters resolve in this namespace only. Otherwise write once-0.NAMESPACE.svc.
# A pod whose volume was lost is not ready, and logs the reason. Then run:
#   kubectl exec once-0 -- sh -c \
#       'ONCE_TICKET=$(/once ticket --may admin) /once members replace once-2'
#
# Pods record their tasks in their own namespace (ONCE_NAMESPACE). The namespace is part of a task's
# identity, so changing it runs the task again. If your pods have already run without the variable,
# their tasks are in `default`: keep it unset.
# To let a failed migration run again, repair the database and name the pods' namespace:
#   kubectl exec once-0 -- sh -c \
#       'ONCE_TICKET=$(/once ticket --may admin) /once -n NAMESPACE reset migrate-v42'
apiVersion: v1
kind: Service
metadata:
  name: once
spec:
  clusterIP: None # Gives each pod a DNS name, such as once-0.once, which older tickets contain.
  publishNotReadyAddresses: true
  selector: {app: once}
  ports:
  - {name: quic, port: 7400, protocol: UDP}
---
# Each voter has a Service, whose address never changes, so that DNS caches do not matter.
apiVersion: v1
kind: Service
metadata:
  name: once-0
spec:
  publishNotReadyAddresses: true # Voters find each other before they are ready.
  selector: {statefulset.kubernetes.io/pod-name: once-0}
  ports:
  - {name: quic, port: 7400, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata:
  name: once-1
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: once-1}
  ports:
  - {name: quic, port: 7400, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata:
  name: once-2
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: once-2}
  ports:
  - {name: quic, port: 7400, protocol: UDP}
---
# It has no permissions, unless you also apply apiservice.yaml.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: once
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: once
spec:
  maxUnavailable: 1 # Evicting a second voter would lose the quorum.
  selector:
    matchLabels: {app: once}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: once
spec:
  serviceName: once
  replicas: 3 # Must equal the number of voters below.
  podManagementPolicy: Parallel # Bootstrap needs all voters.
  # Delete this line unless a ticket still names once-0.once. DNS caches keep the old address of such
  # a name, so in a faster rollout its clients wait, and lose their locks.
  minReadySeconds: 30
  selector:
    matchLabels: {app: once}
  template:
    metadata:
      labels: {app: once}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7401"}
    spec:
      # Volumes and secrets belong to root: this gives them to the user of the image.
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        # Required by the `restricted` Pod Security Standard, like the container's context.
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      serviceAccountName: once
      # A stop takes at most 62 s: 5 for the hook, 30 for running jobs, and 27.
      terminationGracePeriodSeconds: 65
      # The shared process namespace reaps the jobs' orphans.
      shareProcessNamespace: true
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app: once}
      containers:
      - name: once
        image: once:latest
        args: ["serve"]
        # Add what the commands of jobs need. One that exceeds the limit kills the voter too: see
        # docs/operations.md#memory-of-jobs.
        resources: {requests: {memory: 256Mi}, limits: {memory: 1Gi}}
        # By then, the Service sends it no new requests.
        lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        env:
        - name: ONCE_VOTER
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - {name: ONCE_VOTERS, value: "once-0=once-0:7400,once-1=once-1:7400,once-2=once-2:7400"}
        # For volumes that die with their nodes, consider this: see docs/operations.md#empty-disks.
        # - {name: ONCE_EMPTY_DISK, value: rejoin}
        - {name: ONCE_SECRET_FILE, value: /etc/once/secret}
        - {name: ONCE_DATA_DIR, value: /state/voter}
        - {name: ONCE_BIND, value: "0.0.0.0:7400"} # and [::]:7400
        - {name: ONCE_HEALTH, value: "0.0.0.0:7401"} # "[::]:7401" if the cluster is IPv6-only
        ports:
        - {name: quic, containerPort: 7400, protocol: UDP}
        - {name: health, containerPort: 7401}
        livenessProbe:
          httpGet: {path: /livez, port: health}
        readinessProbe:
          httpGet: {path: /readyz, port: health}
          timeoutSeconds: 5
        volumeMounts:
        - {name: data, mountPath: /state}
        - {name: secret, mountPath: /etc/once, readOnly: true}
      volumes:
      - name: secret
        secret: {secretName: once-secret, defaultMode: 0440}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      # This holds about 130,000 small cells. Choose the size before you apply the file: see
      # docs/operations.md#disk-space.
      resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
spec:
  replicas: 3
  selector:
    matchLabels: {app: app}
  template:
    metadata:
      labels: {app: app}
    spec:
      # Required by the `restricted` Pod Security Standard. Set the user to that of your image.
      securityContext: {runAsUser: 65532, fsGroup: 65532, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      # Other `args` are guarded, too.
      initContainers:
      - name: init-db
        image: my-app:latest # with COPY --from=once /once /usr/local/bin/once
        command: ["once", "run", "migrate-v42", "--"]
        args: ["run-migrations"]
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        env:
        - {name: ONCE_TICKET_FILE, value: /etc/once/ticket}
        - name: ONCE_NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        # Without a quorum, the outcome is kept here until this pod restarts or is deleted.
        - {name: ONCE_STATE_DIR, value: /state}
        volumeMounts:
        - {name: ticket, mountPath: /etc/once, readOnly: true}
        - {name: state, mountPath: /state}
      containers:
      - name: app
        image: my-app:latest
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumes:
      - name: ticket
        secret: {secretName: once-ticket, defaultMode: 0440}
      - name: state
        emptyDir: {}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: archiver
spec:
  schedule: "0 2 * * *"
  timeZone: Etc/UTC
  jobTemplate:
    spec:
      backoffLimit: 0 # A failure is recorded, and a retry would only report it again.
      template:
        spec:
          restartPolicy: Never
          # As above.
          securityContext: {runAsUser: 65532, fsGroup: 65532, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
          containers:
          - name: archiver
            image: audit-archiver:1.0.0 # with the binary, as above
            command: ["once", "run", "archiver", "--every", "day", "--timezone", "UTC", "--"]
            args: ["python", "-m", "archiver.main", "--config", "/app/config.yaml"]
            securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
            env:
            - {name: ONCE_TICKET_FILE, value: /etc/once/ticket}
            - name: ONCE_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: ONCE_STATE_DIR, value: /state}
            volumeMounts:
            - {name: ticket, mountPath: /etc/once, readOnly: true}
            - {name: state, mountPath: /state}
          volumes:
          - name: ticket
            secret: {secretName: once-ticket, defaultMode: 0440}
          - name: state
            emptyDir: {}
