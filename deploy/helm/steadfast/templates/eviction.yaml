{{- /* The policy is part of the cluster's state, so no setting of a node can give it. */}}
{{- if .Values.evictionPolicy }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "steadfast.name" . }}-eviction
  labels: {{ include "steadfast.labels" (list $) }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    # After the job that shrinks, which a failure of this one must not prevent.
    helm.sh/hook-weight: "1"
spec:
  backoffLimit: 4
  activeDeadlineSeconds: 3600
  template:
    metadata:
      {{- include "steadfast.hookMetadata" (list . "eviction") | nindent 6 }}
    spec:
      {{- include "steadfast.pod" . | nindent 6 }}
      restartPolicy: Never
      {{- with include "steadfast.serviceAccount" $ }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      initContainers:
        - name: wait
          {{- include "steadfast.hookContainer" . | nindent 10 }}
          args: [cluster, wait, --for=leader, --timeout=10m]
      containers:
        - name: eviction
          {{- include "steadfast.hookContainer" . | nindent 10 }}
          args: [cluster, eviction, {{ .Values.evictionPolicy }}]
{{- end }}
