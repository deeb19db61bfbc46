# `kubectl get once` in this cluster: the API server forwards it to the voters of kubernetes.yaml.
# The commands are in docs/kubectl.md. If the voters are in a namespace other than `default`, write
# its name into the two bindings at the end.
apiVersion: v1
kind: Service
metadata:
  name: once-api
spec:
  selector: {app: once}
  ports:
  - {name: https, port: 443, targetPort: 7402}
---
# The roles `view`, `edit` and `admin` of the cluster include these two.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: once-view
  labels: {rbac.authorization.k8s.io/aggregate-to-view: "true"}
rules:
- {apiGroups: [konductor.io], resources: [onces], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: once-edit
  labels: {rbac.authorization.k8s.io/aggregate-to-edit: "true"}
rules:
- {apiGroups: [konductor.io], resources: [onces], verbs: [create, update, patch, delete, deletecollection]}
---
# The voters list namespaces for `kubectl get once -A`, and before they create a task.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: once-voter
rules:
- {apiGroups: [""], resources: [namespaces], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: once-voter
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: once-voter}
subjects:
- {kind: ServiceAccount, name: once, namespace: default}
---
# They also read the CA that signs the API server's client certificate.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: once-voter
  namespace: kube-system
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: extension-apiserver-authentication-reader}
subjects:
- {kind: ServiceAccount, name: once, namespace: default}
