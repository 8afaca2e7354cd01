{{- $ports := include "steadfast.clientPorts" . | fromYaml -}}
# The ready nodes. The token is the password.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: { app: {{ .Release.Name }} }
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: { app: {{ .Release.Name }} }
  ports:
    {{- range $name, $port := $ports }}
    - { name: {{ $name }}, port: {{ $port }} }
    {{- end }}
---
# DNS names for all pods: nodes must reach each other to become ready, and a restore must reach them.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: { app: {{ .Release.Name }}, app.kubernetes.io/component: nodes }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: {{ .Release.Name }} }
  ports:
    - { name: peer, port: 7401 }
    {{- range $name, $port := $ports }}
    - { name: {{ $name }}, port: {{ $port }} }
    {{- end }}
