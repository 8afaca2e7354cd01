{{- $name := include "steadfast.name" . -}}
{{- if (.Values.networkPolicy).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{ include "steadfast.labels" (list $) }}
spec:
  podSelector:
    matchLabels: { app: {{ $name }} }
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: { matchLabels: { app: {{ $name }} } }
    - from:
        {{- range list "backup" "eviction" "metrics" "shrink" "stream" "upgrade-check" }}
        - podSelector: { matchLabels: { app: {{ $name }}-{{ . }} } }
        {{- end }}
      ports: [{ port: http }]
    - from: {{ .Values.networkPolicy.clients | default (list (dict "podSelector" dict)) | toJson }}
      ports:
        {{- range $port, $_ := omit (include "steadfast.ports" . | fromJson) "peer" }}
        - { port: {{ $port }} }
        {{- end }}
{{- end }}
