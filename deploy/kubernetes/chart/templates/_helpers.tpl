{{- define "fabric.labels" -}}
{ app.kubernetes.io/name: fabric, app.kubernetes.io/component: {{ . }} }
{{- end }}

{{- define "fabric.image" -}}
image: {{ printf "%s:%v" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{- define "fabric.apiServer" -}}
{{- $url := .Values.apiServer | trimPrefix "https://" | printf "https://%s" | urlParse -}}
- { name: KUBERNETES_SERVICE_HOST, value: {{ $url.hostname | quote }} }
- { name: KUBERNETES_SERVICE_PORT, value: {{ regexFind ":[0-9]+$" $url.host | trimPrefix ":" | default "443" | quote }} }
{{- end }}

{{- define "fabric.hasIPv6" -}}
{{ if join "," .Values.podSubnets | contains ":" }}true{{ end }}
{{- end }}

{{- define "fabric.listen" -}}
{{ if not .Values.metrics.exposed }}127.0.0.1{{ else if include "fabric.hasIPv6" . }}[::]{{ else }}0.0.0.0{{ end }}
{{- end }}

{{- define "fabric.probes" -}}
ports: [{ name: metrics, containerPort: {{ .port }}, hostPort: {{ .port }} }]
readinessProbe: { httpGet: { host: 127.0.0.1, port: metrics, path: /readyz }, periodSeconds: 3, timeoutSeconds: 3 }
livenessProbe: { httpGet: { host: 127.0.0.1, port: metrics, path: /livez }, timeoutSeconds: 10, failureThreshold: 6 }
resources: {{ toJson .resources }}
{{- end }}

{{- define "fabric.cniConfig" -}}
{{- $kubeconfig := print .Values.cni.confDir "/fabric.kubeconfig" }}
{{- $plugin := dict "type" "fabric-kube" "domain" .Values.domain.name "network" "pods" "kubeconfig" $kubeconfig }}
{{- $plugin = set $plugin "capabilities" (dict "bandwidth" true) }}
{{- dict "cniVersion" "1.0.0" "name" "fabric" "plugins" (prepend (.Values.cni.chained | default list) $plugin) | toJson }}
{{- end }}

{{/* The router takes the service subnet's network address, because the Service `kubernetes` needs the first one. */}}
{{- define "fabric.objects" -}}
{{- $domain := quote .Values.domain.name }}
- { kind: Domain, name: {{ $domain }}, spec: {{ toJson .Values.domain.spec }} }
- kind: Network
  domain: {{ $domain }}
  name: pods
  spec: {{ merge (dict "subnets" .Values.podSubnets) .Values.domain.podNetwork | toJson }}
- kind: Network
  domain: {{ $domain }}
  name: services
  spec:
    subnets: {{ toJson .Values.serviceSubnets }}
    allocateAddresses: false
    routerAddresses: [{{ range .Values.serviceSubnets }}{{ splitList "/" . | first | quote }},{{ end }}]
{{- range $name, $spec := .Values.domain.networks }}
- { kind: Network, domain: {{ $domain }}, name: {{ quote $name }}, spec: {{ toJson $spec }} }
{{- end }}
- kind: Router
  domain: {{ $domain }}
  name: core
  spec: { networks: {{ keys .Values.domain.networks | sortAlpha | concat (list "pods" "services") | toJson }} }
{{- with .Values.domain.gateway }}
- { kind: Gateway, domain: {{ $domain }}, name: out, spec: {{ merge (dict "router" "core") . | toJson }} }
{{- end }}
{{- end }}
