{{- $daemon := .Values.daemon.enabled }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: fabric-agent
  namespace: {{ .Release.Namespace }}
  labels: {{ include "fabric.labels" "agent" }}
spec:
  selector:
    matchLabels: {{ include "fabric.labels" "agent" }}
  updateStrategy:
    rollingUpdate: { maxUnavailable: {{ ternary "100%" .Values.agent.maxUnavailable .Values.cleanup | toJson }} }
  template:
    metadata:
      labels: {{ include "fabric.labels" "agent" }}
      annotations:
        kubectl.kubernetes.io/default-container: agent
        kube.fabric/config: {{ .Values.daemon.config | quote }}
    spec:
      serviceAccountName: fabric-agent
      priorityClassName: system-node-critical
      hostNetwork: true
      # Some runtimes name a pod's network namespace by a process ID.
      hostPID: {{ $daemon }}
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.agent.nodeSelector }}
      tolerations: {{ toJson .Values.agent.tolerations }}
      initContainers:
        - name: host
          {{- include "fabric.image" . | nindent 10 }}
          {{- if .Values.cleanup }}
          command: [/usr/lib/fabric/host.sh, cleanup, {{ quote .Values.cni.fileName }}]
          {{- else }}
          command: [/usr/lib/fabric/host.sh, prepare, {{ if include "fabric.hasIPv6" . }}ipv6{{ else }}ipv4{{ end }}]
          {{- end }}
          securityContext: { privileged: true }
          volumeMounts: &mounts
            - { name: cni-bin, mountPath: /host/cni/bin }
            - { name: cni-conf, mountPath: /host/cni/net.d }
            - { name: socket, mountPath: /run/fabric }
            {{- if $daemon }}
            - { name: config, mountPath: /etc/fabric }
            - { name: data, mountPath: /var/lib/fabric }
            - { name: logs, mountPath: /var/log/fabric }
            - { name: xtables-lock, mountPath: /run/xtables.lock }
            - { name: machine-id, mountPath: /etc/machine-id, readOnly: true }
            - { name: netns, mountPath: {{ quote .Values.cni.netnsDir }}, mountPropagation: HostToContainer }
            # What the daemon mounts here keeps forwarding while its pod is replaced.
            - { name: bpffs, mountPath: /sys/fs/bpf, mountPropagation: Bidirectional }
            - { name: encryption, mountPath: /run/fabric-encryption, mountPropagation: Bidirectional }
            {{- end }}
      containers:
        - name: agent
          {{- include "fabric.image" . | nindent 10 }}
          {{- if .Values.cleanup }}
          command: [sh, -c, "trap exit TERM; sleep infinity & wait"]
          {{- else }}
          args:
            - agent
            - --listen={{ include "fabric.listen" . }}:{{ .Values.agent.port }}
            - --cni-file=/host/cni/net.d/{{ .Values.cni.fileName }}
            {{- if $daemon }}
            - --daemon
            {{- with .Values.daemon.anchorLabel }}
            - --anchor-label={{ . }}
            {{- end }}
            {{- end }}
          env:
            {{- include "fabric.apiServer" . | nindent 12 }}
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            - { name: NODE_ADDRESS, valueFrom: { fieldRef: { fieldPath: status.hostIP } } }
            - { name: CNI_CONFIG, value: {{ include "fabric.cniConfig" . | quote }} }
          {{- include "fabric.probes" .Values.agent | nindent 10 }}
          securityContext: { privileged: {{ $daemon }}, seLinuxOptions: { type: spc_t } }
          volumeMounts: *mounts
          {{- end }}
      volumes:
        - { name: cni-bin, hostPath: { path: {{ quote .Values.cni.binDir }}, type: DirectoryOrCreate } }
        - { name: cni-conf, hostPath: { path: {{ quote .Values.cni.confDir }}, type: DirectoryOrCreate } }
        - { name: socket, hostPath: { path: /run/fabric, type: DirectoryOrCreate } }
        {{- if $daemon }}
        # Unlike a ConfigMap, an annotation does not change under pods that the rollout has not reached.
        - name: config
          downwardAPI:
            items: [{ path: fabric-node.toml, fieldRef: { fieldPath: "metadata.annotations['kube.fabric/config']" } }]
        - { name: data, hostPath: { path: /var/lib/fabric, type: DirectoryOrCreate } }
        - { name: logs, hostPath: { path: /var/log/fabric, type: DirectoryOrCreate } }
        - { name: xtables-lock, hostPath: { path: /run/xtables.lock, type: FileOrCreate } }
        - { name: machine-id, hostPath: { path: /etc/machine-id, type: File } }
        - { name: netns, hostPath: { path: {{ quote .Values.cni.netnsDir }}, type: DirectoryOrCreate } }
        - { name: bpffs, hostPath: { path: /sys/fs/bpf, type: Directory } }
        - { name: encryption, hostPath: { path: /run/fabric-encryption, type: DirectoryOrCreate } }
        {{- end }}
