{{- $name := include "steadfast.name" . -}}
{{- if .Values.monitoring.enabled }}
{{- $labels := include "steadfast.labels" (list . .Values.monitoring.labels) }}
{{- $login := print $name "-metrics-login" }}
{{- if not .Values.monitoring.tokenSecret }}
{{- /* Only the cluster can make a token, and the job has no right to store one in Kubernetes. So the user gets a password. */}}
{{- $user := "helm-metrics" }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace $login }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $login }}
  labels: {{ include "steadfast.labels" (list $) }}
data:
  username: {{ b64enc $user | quote }}
  password: {{ dig "data" "password" (randAlphaNum 43 | b64enc) $existing | quote }}
---
{{- $args := list "user" "set" $user "--role=" "--password-file=/etc/steadfast-metrics/password" }}
{{ include "steadfast.setupJob" (dict "root" . "task" "metrics" "args" $args "secret" $login) }}
---
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  jobLabel: app
  selector:
    matchLabels: { app: {{ $name }}, app.kubernetes.io/component: nodes }
  endpoints:
    - port: http
      {{- with .Values.monitoring.tokenSecret }}
      authorization:
        credentials:
          name: {{ . | quote }}
          key: token
      {{- else }}
      basicAuth:
        username: { name: {{ $login }}, key: username }
        password: { name: {{ $login }}, key: password }
      {{- end }}
      {{- with include "steadfast.tlsSecret" . }}
      {{- $files := $.Values.tls.files }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ $.Release.Namespace }}.svc
        ca: { secret: { name: {{ . | quote }}, key: {{ $files.ca | quote }} } }
        {{- if $.Values.tls.requireClientCerts }}
        cert: { secret: { name: {{ . | quote }}, key: {{ $files.cert | quote }} } }
        keySecret: { name: {{ . | quote }}, key: {{ $files.key | quote }} }
        {{- end }}
      {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  {{- /* Each metric gets the release's labels, or else a healthy cluster would hide the faults of another. */}}
  {{- $own := printf "job=%q,namespace=%q" $name .Release.Namespace }}
  groups:
    - name: {{ $name }}
      rules:
        {{- range (first (.Files.Get "alerts.yaml" | fromYaml).groups).rules }}
        {{- if not (has .alert $.Values.monitoring.disabledAlerts) }}
        {{- $expr := regexReplaceAll `\b(up|(steadfast|process)_\w+)\b` (replace `{job="steadfast"}` "" .expr) (printf "${1}{%s}" $own) }}
        {{- /* A pod without an address, such as a pending one, is no target of Prometheus, and so has no `up`. */}}
        {{- range eq .alert "NodeDown" | ternary $.Values.replicas 0 | int | until }}
        {{- $pod := printf "%s-%d" $name . }}
        {{- $expr = printf `%s or label_replace(absent(up{%s,pod=%q}), "instance", %q, "", "")` $expr $own $pod $pod }}
        {{- end }}
        - {{ set . "expr" (replace "}{" "," $expr) | toYaml | nindent 10 | trim }}
        {{- end }}
        {{- end }}
{{- end }}
