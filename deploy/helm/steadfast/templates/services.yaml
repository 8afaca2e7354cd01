{{- $name := include "steadfast.name" . -}}
{{- $ports := include "steadfast.ports" . | fromJson -}}
# The ready nodes. The token is the password.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ include "steadfast.labels" (list $) }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: { app: {{ $name }} }
  ports:
    {{- range $port, $number := omit $ports "peer" }}
    - { name: {{ $port }}, port: {{ $number }}, targetPort: {{ $port }} }
    {{- end }}
---
# DNS names for all pods: nodes must reach each other to become ready, and a restore must reach them.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{ include "steadfast.labels" (list . (dict "app.kubernetes.io/component" "nodes")) }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: {{ $name }} }
  ports:
    - { name: peer, port: {{ $ports.peer }} }
    {{- range $port, $number := omit $ports "peer" }}
    - { name: {{ $port }}, port: {{ $number }}, targetPort: {{ $port }} }
    {{- end }}
---
# A name for the pods that are ready and not terminating. By it a pod tells its own restart from a stop of all.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-ready
  labels: {{ include "steadfast.labels" (list $) }}
spec:
  clusterIP: None
  selector: { app: {{ $name }} }
  ports:
    - { name: http, port: {{ $ports.http }}, targetPort: http }
