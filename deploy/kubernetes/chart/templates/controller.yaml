{{- if not .Values.cleanup }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: fabric-controller
  namespace: {{ .Release.Namespace }}
  labels: {{ include "fabric.labels" "controller" }}
spec:
  {{- if kindIs "invalid" .Values.controller.replicas }}
  replicas: {{ (lookup "v1" "Node" "" "").items | default list | len | eq 1 | ternary 1 2 }}
  {{- else }}
  replicas: {{ .Values.controller.replicas }}
  {{- end }}
  selector:
    matchLabels: {{ include "fabric.labels" "controller" }}
  # A further pod might find no node on which its port is free.
  strategy:
    rollingUpdate: { maxSurge: 0, maxUnavailable: 1 }
  template:
    metadata:
      labels: {{ include "fabric.labels" "controller" }}
    spec:
      serviceAccountName: fabric-controller
      priorityClassName: system-cluster-critical
      hostNetwork: true
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      # It needs the daemon of its node.
      nodeSelector: {{ merge dict (.Values.controller.nodeSelector | default dict) (.Values.agent.nodeSelector | default dict) | toJson }}
      tolerations: {{ toJson .Values.controller.tolerations }}
      containers:
        - name: controller
          {{- include "fabric.image" . | nindent 10 }}
          args:
            - --domain={{ .Values.domain.name }}
            - --node-port-range={{ .Values.nodePortRange }}
            - --listen={{ include "fabric.listen" . }}:{{ .Values.controller.port }}
            {{- range .Values.forwardFrom }}
            - --forward-from={{ . }}
            {{- end }}
            {{- if .Values.daemon.enabled }}
            - --full-node-names
            {{- end }}
          env:
            {{- include "fabric.apiServer" . | nindent 12 }}
            {{- if .Values.domain.create }}
            - { name: FABRIC_KUBE_OBJECTS, value: {{ include "fabric.objects" . | fromYamlArray | toJson | quote }} }
            {{- end }}
          {{- include "fabric.probes" .Values.controller | nindent 10 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
            seLinuxOptions: { type: spc_t }
          volumeMounts: [{ name: socket, mountPath: /run/fabric }]
      volumes: [{ name: socket, hostPath: { path: /run/fabric, type: DirectoryOrCreate } }]
{{- end }}
