{{/*
A job that runs one command on the serving cluster, after each install, upgrade and rollback. It takes the root, the task's
name, the command's arguments, and perhaps a secret, which it mounts at /etc/steadfast-TASK.
*/}}
{{- define "steadfast.setupJob" -}}
{{- $root := .root }}
{{- $container := include "steadfast.hookContainer" $root | fromYaml }}
{{- if .secret }}
{{- $mount := dict "name" .task "mountPath" (print "/etc/steadfast-" .task) "readOnly" true }}
{{- $_ := set $container "volumeMounts" (append $container.volumeMounts $mount) }}
{{- end -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "steadfast.name" $root }}-{{ .task }}
  labels: {{ include "steadfast.labels" (list $root) }}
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
      {{- include "steadfast.hookMetadata" (list $root .task) | nindent 6 }}
    spec:
      {{- include "steadfast.pod" $root | nindent 6 }}
        {{- if .secret }}
        - name: {{ .task }}
          secret: { secretName: {{ .secret | quote }}, defaultMode: 288 }
        {{- end }}
      restartPolicy: Never
      {{- with include "steadfast.serviceAccount" $root }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      initContainers:
        - name: wait
          {{- toYaml $container | nindent 10 }}
          args: [cluster, wait, --for=leader, --timeout=10m]
      containers:
        - name: {{ .task }}
          {{- toYaml $container | nindent 10 }}
          args: {{ toJson .args }}
{{- end }}
