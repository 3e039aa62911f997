apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: fabric-controller }
rules:
  - { apiGroups: [""], resources: [namespaces, nodes, pods, services], verbs: [list, watch] }
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch] }
  - { apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list, watch] }
  - { apiGroups: [""], resources: [nodes/status, services/status], verbs: [patch] }
  - { apiGroups: [events.k8s.io], resources: [events], verbs: [create, patch] }
---
# The Lease is always in kube-system, so that the chart can take over from controllers under systemd.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: fabric-controller, namespace: kube-system }
rules:
  - { apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create] }
  - { apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [fabric-kube], verbs: [get, update] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: fabric-agent }
rules:
  - { apiGroups: [""], resources: [pods], verbs: [get] }
  - { apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list] }
  - { apiGroups: [""], resources: [nodes], verbs: [get, list, watch] }
  - { apiGroups: [""], resources: [namespaces], resourceNames: [kube-system], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: fabric-agent, namespace: kube-system }
rules:
  - { apiGroups: [""], resources: [configmaps], resourceNames: [fabric-members], verbs: [get, create, patch, update] }
  - { apiGroups: [""], resources: [secrets], resourceNames: [fabric-join], verbs: [get, create, patch] }
{{- range $name := list "fabric-agent" "fabric-controller" }}
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: {{ $name }}, namespace: {{ $.Release.Namespace }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: {{ $name }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }} }
subjects: [{ kind: ServiceAccount, name: {{ $name }}, namespace: {{ $.Release.Namespace }} }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: {{ $name }}, namespace: kube-system }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects: [{ kind: ServiceAccount, name: {{ $name }}, namespace: {{ $.Release.Namespace }} }]
{{- end }}
