# A pod needs spec.replicas to distinguish a scale-down from a restart.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kvnode
  labels:
    app.kubernetes.io/component: server
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [kvnode]
    verbs: [get]
  # The leader renews this Lease while it cannot reach a pod, which tells that pod to leave the Service.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [kvnode]
    verbs: [get, create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kvnode
  labels:
    app.kubernetes.io/component: server
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kvnode
subjects:
  - kind: ServiceAccount
    name: kvnode
