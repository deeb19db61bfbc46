# More replicas for the service of service.yaml. They are observers: they serve requests behind
# orders-http like the voters, but need no volume and no node of their own.
#
# The file sets no `replicas`, so that applying it does not undo the work of an autoscaler:
#   kubectl apply -f observers.yaml
#   kubectl autoscale deployment orders-observers --min 1 --max 8
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders-observers
spec:
  selector:
    matchLabels: {app: orders, role: observer}
  template:
    metadata:
      labels: {app: orders, role: observer}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8080"}
    # service.yaml gives the reasons for these settings. Keep the two files in step.
    spec:
      securityContext: {runAsUser: 65532, fsGroup: 65532, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      terminationGracePeriodSeconds: 75
      containers:
      - name: orders
        image: orders:latest
        # Set what your service needs. An autoscaler compares the CPU usage with this request.
        resources: {requests: {cpu: 100m, memory: 256Mi}, limits: {memory: 1Gi}}
        lifecycle: {preStop: {sleep: {seconds: 5}}}
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        env:
        # The list does not have this pod's name, which makes it an observer.
        - name: RAFT_ONCE_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - {name: RAFT_ONCE_VOTERS, value: "orders-0=orders-0:7400,orders-1=orders-1:7400,orders-2=orders-2:7400"}
        - {name: RAFT_ONCE_SECRET_FILE, value: /etc/orders/secret}
        - {name: HTTP, value: "0.0.0.0:8080"}
        ports:
        - {name: http, containerPort: 8080}
        livenessProbe:
          httpGet: {path: /livez, port: http}
        readinessProbe:
          httpGet: {path: /readyz, port: http}
          timeoutSeconds: 5
        volumeMounts:
        - {name: secret, mountPath: /etc/orders, readOnly: true}
      volumes:
      - name: secret
        secret: {secretName: orders-secret, defaultMode: 0440}
