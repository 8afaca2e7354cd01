{{- $name := include "steadfast.name" . -}}
{{- with .Values.stream }}
{{- if .to }}
{{- $isStandby := hasPrefix "http" .to }}
{{- if and $isStandby .publicKey }}
{{- fail "stream.publicKey encrypts files, but stream.to names a standby" }}
{{- else if and (not $isStandby) .standbyTokenSecret }}
{{- fail "stream.standbyTokenSecret needs the URLs of a standby in stream.to" }}
{{- else if and (not (hasPrefix "https" .to)) .standbyCaSecret }}
{{- fail "stream.standbyCaSecret needs the https:// URLs of a standby in stream.to" }}
{{- end }}
{{- $lacksVolume := hasPrefix "/" .to }}
{{- range .extraVolumeMounts }}
{{- if hasPrefix (print (clean .mountPath) "/") (print (clean $.Values.stream.to) "/") }}{{ $lacksVolume = false }}{{ end }}
{{- end }}
{{- if $lacksVolume }}
{{- fail (printf "stream.to is the directory %s, which is on none of stream.extraVolumeMounts" .to) }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-stream
  labels: {{ include "steadfast.labels" (list $) }}
spec:
  # Two streams must not write to one place.
  replicas: 1
  strategy: { type: Recreate }
  selector:
    matchLabels: { app: {{ $name }}-stream }
  template: {{- include "steadfast.copyPod" (list $ "stream") | nindent 4 }}
{{- end }}
{{- end }}
