{{- $name := include "steadfast.name" . -}}
{{- $ports := include "steadfast.ports" . | fromJson -}}
# Only a node with an empty volume needs these, so they are kept out of the pods' template: scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{ include "steadfast.labels" (list $) }}
data:
  STEADFAST_CLUSTER_SIZE: {{ .Values.replicas | quote }}
  STEADFAST_SEEDS: "{{ $name }}-nodes:{{ $ports.peer }},{{ include "steadfast.addresses" (list . (print ":" $ports.peer)) }}"
  {{- if ne (toString .Values.shards) "auto" }}
  STEADFAST_CLUSTER_SHARDS: {{ .Values.shards | quote }}
  {{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ include "steadfast.labels" (list $) }}
  annotations:
    checksum/pod-template: {{ include "steadfast.nodePodChecksum" . | quote }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # Start all pods together: a node is not ready without a quorum.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: {{ $name }} }
  template:
    {{- include "steadfast.nodePod" . | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.persistence.size }} }
{{- $budget := .Values.podDisruptionBudget | default dict }}
{{- if dig "enabled" true $budget }}
---
# Disrupt one node at a time, to keep quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ include "steadfast.labels" (list $) }}
spec:
  maxUnavailable: 1
  {{- with $budget.unhealthyPodEvictionPolicy }}
  unhealthyPodEvictionPolicy: {{ . }}
  {{- end }}
  selector:
    matchLabels: { app: {{ $name }} }
{{- end }}
