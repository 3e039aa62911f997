# The accounts of fabric-kube: `fabric-kube` for the controller, and `fabric-cni` for the CNI plugin on each node.
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: fabric-kube, namespace: kube-system }
---
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: fabric-kube
  namespace: kube-system
  annotations: { kubernetes.io/service-account.name: fabric-kube }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: fabric-kube }
rules:
  - { apiGroups: [""], resources: [namespaces, nodes, pods, services], verbs: [list, watch] }
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch] }
  - { apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list, watch] }
  - { apiGroups: [""], resources: [nodes/status, services/status], verbs: [patch] }
  - { apiGroups: [events.k8s.io], resources: [events], verbs: [create, patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: fabric-kube }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: fabric-kube }
subjects: [{ kind: ServiceAccount, name: fabric-kube, namespace: kube-system }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: fabric-kube, namespace: kube-system }
rules:
  # RBAC cannot restrict `create` to a name.
  - { apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create] }
  - { apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [fabric-kube], verbs: [get, update] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: fabric-kube, namespace: kube-system }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: fabric-kube }
subjects: [{ kind: ServiceAccount, name: fabric-kube, namespace: kube-system }]
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: fabric-cni, namespace: kube-system }
---
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: fabric-cni
  namespace: kube-system
  annotations: { kubernetes.io/service-account.name: fabric-cni }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: fabric-cni }
rules:
  - { apiGroups: [""], resources: [pods], verbs: [get] }
  - { apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: fabric-cni }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: fabric-cni }
subjects: [{ kind: ServiceAccount, name: fabric-cni, namespace: kube-system }]
