{{- if .Values.monitoring.enabled }}
{{- $labels := merge (dict "app" .Release.Name) .Values.monitoring.labels }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson $labels }}
spec:
  jobLabel: app
  selector:
    matchLabels: { app: {{ .Release.Name }}, app.kubernetes.io/component: nodes }
  endpoints:
    - port: http
      authorization:
        credentials:
          name: {{ .Values.monitoring.tokenSecret | default (include "steadfast.tokenSecret" .) | quote }}
          key: token
      {{- with include "steadfast.tlsSecret" . }}
      {{- $files := $.Values.tls.files }}
      scheme: https
      tlsConfig:
        serverName: {{ $.Release.Name }}.{{ $.Release.Namespace }}.svc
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
  name: {{ .Release.Name }}
  labels: {{ toJson $labels }}
spec:
  {{- .Files.Get "alerts.yaml" | replace "job=\"steadfast\"" (printf "job=%q" .Release.Name) | nindent 2 }}
{{- end }}
