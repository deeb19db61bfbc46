# A service that embeds raft-once: examples/service.rs or examples/idempotency.rs. Its three replicas
# are voters, and each needs a node of its own. For more replicas, add observers.yaml. The `sleep`
# hook needs Kubernetes 1.30.
#
# Put `once` into your image, which also needs `sh`, and set the image's name below:
#   COPY --from=once /once /usr/local/bin/once
# Then create the secret, and keep it safe:
#   once secret --out secret
#   kubectl create secret generic orders-secret --from-file=secret
#
# The voters of a new cluster are not ready until you start it: see docs/deploy.md#the-first-start.
# For status, rollouts, lost volumes and backups, see docs/deploy.md#operating-a-service.
apiVersion: v1
kind: Service
metadata:
  name: orders
spec:
  clusterIP: None # Gives each pod a DNS name.
  publishNotReadyAddresses: true
  selector: {app: orders}
  ports:
  - {name: http, port: 8080} # To reach one replica. Clients use orders-http.
  - {name: raft-once, port: 7400, protocol: UDP}
---
# Each voter has a Service, whose address never changes, so that DNS caches do not matter.
apiVersion: v1
kind: Service
metadata:
  name: orders-0
spec:
  publishNotReadyAddresses: true # Voters find each other before they are ready.
  selector: {statefulset.kubernetes.io/pod-name: orders-0}
  ports:
  - {name: raft-once, port: 7400, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata:
  name: orders-1
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: orders-1}
  ports:
  - {name: raft-once, port: 7400, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata:
  name: orders-2
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: orders-2}
  ports:
  - {name: raft-once, port: 7400, protocol: UDP}
---
# Clients use this Service, because its address never changes and leads only to ready replicas.
apiVersion: v1
kind: Service
metadata:
  name: orders-http
spec:
  selector: {app: orders}
  ports:
  - {name: http, port: 8080}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: orders
spec:
  maxUnavailable: 1 # Evicting a second voter would lose the quorum.
  selector:
    matchLabels: {app: orders}
    matchExpressions: # Observers lack this label.
    - {key: statefulset.kubernetes.io/pod-name, operator: Exists}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: orders
spec:
  serviceName: orders
  replicas: 3 # Must equal the number of voters. Scale observers.yaml instead.
  podManagementPolicy: Parallel # Bootstrap needs all voters.
  selector:
    matchLabels: {app: orders}
  template:
    metadata:
      labels: {app: orders}
      # idempotency.rs serves /metrics. Remove this if your service does not.
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8080"}
    spec:
      securityContext:
        runAsUser: 65532 # Set this to the user of your image.
        # Volumes and secrets belong to root: this gives them to that user.
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        # Required by the `restricted` Pod Security Standard, like the container's context.
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      # A stop takes at most 72 s: 5 for the hook, 10 for requests, the grace period of 30, and 27.
      terminationGracePeriodSeconds: 75
      # Two voters on one node would fail together.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app: orders}
              matchExpressions:
              - {key: statefulset.kubernetes.io/pod-name, operator: Exists}
      containers:
      - name: orders
        image: orders:latest
        # For the voter. Add what your service needs. Without a CPU request, busy observers on the same
        # node would starve it.
        resources: {requests: {cpu: 250m, memory: 256Mi}, limits: {memory: 1Gi}}
        # The replica keeps listening until orders-http sends it no new requests.
        lifecycle: {preStop: {sleep: {seconds: 5}}}
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        env:
        # The default is the host name, and a replica whose name is not listed becomes an observer.
        - name: RAFT_ONCE_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - {name: RAFT_ONCE_VOTERS, value: "orders-0=orders-0:7400,orders-1=orders-1:7400,orders-2=orders-2:7400"}
        # For volumes that die with their nodes, consider this: see docs/operations.md#empty-disks.
        # - {name: RAFT_ONCE_EMPTY_DISK, value: rejoin}
        - {name: RAFT_ONCE_SECRET_FILE, value: /etc/orders/secret}
        - {name: RAFT_ONCE_DATA_DIR, value: /data/raft-once}
        - {name: RAFT_ONCE_BIND, value: "0.0.0.0:7400"} # The listed name is that of a Service.
        - {name: HTTP, value: "0.0.0.0:8080"}
        ports:
        - {name: http, containerPort: 8080}
        - {name: raft-once, containerPort: 7400, protocol: UDP}
        livenessProbe:
          httpGet: {path: /livez, port: http}
        readinessProbe:
          httpGet: {path: /readyz, port: http}
          timeoutSeconds: 5 # The check waits up to 4 s for the Raft leader.
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: secret, mountPath: /etc/orders, readOnly: true}
      volumes:
      - name: secret
        secret: {secretName: orders-secret, defaultMode: 0440} # The default lets every user read it.
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      # This holds about 220,000 responses of idempotency.rs, which keeps them for a day: 2.5
      # payments a second. Choose the size before you apply the file: see
      # docs/operations.md#disk-space.
      resources: {requests: {storage: 1Gi}}
