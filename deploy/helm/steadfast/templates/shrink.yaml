{{- $name := include "steadfast.name" . -}}
{{- $ports := include "steadfast.ports" . | fromJson -}}
{{- /*
Only this job takes nodes out, so no restart is ever mistaken for a scale-down. It runs before the pods go, and again
afterwards, for one that has restarted and joined in between. An upgrade that is known not to shrink runs without it, so
that it works on a cluster that is down. A rollback runs the hooks that were rendered for its target, so it always has it.
*/}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- /* The upgrade that adds this chart to an application's finds no cluster, so no node could answer the job. */}}
{{- $isAdded := and .Release.IsUpgrade (not $installed) (not (lookup "v1" "ConfigMap" .Release.Namespace $name)) }}
{{- $mayShrink := and (not $isAdded) (lt (int .Values.replicas) (int (dig "spec" "replicas" 1000 $installed))) }}
{{- /* The job must reach the nodes, and know them by their peer addresses, both before and after a change. */}}
{{- range dig "spec" "template" "spec" "containers" list $installed }}
{{- range eq .name "steadfast" | ternary .ports list }}
{{- if and .name (ne (toString .containerPort) (get $ports .name)) }}
{{- if eq .name "peer" }}
{{- fail (printf "settings.peer must keep the port %v, by which the installed nodes know each other" .containerPort) }}
{{- else if and (eq .name "http") $mayShrink }}
{{- fail "change the port of settings.http and lower replicas in separate upgrades" }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if .Values.shrink.enabled }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-shrink
  labels: {{ include "steadfast.labels" (list $) }}
  annotations:
    helm.sh/hook: pre-rollback,post-rollback{{ if $mayShrink }},pre-upgrade,post-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 4
  activeDeadlineSeconds: {{ int .Values.shrink.timeoutSeconds }}
  template:
    metadata:
      {{- include "steadfast.hookMetadata" (list . "shrink") | nindent 6 }}
    spec:
      {{- include "steadfast.pod" . | nindent 6 }}
      restartPolicy: Never
      {{- /* An account that the chart creates may not exist yet when this hook runs. */}}
      {{- with and (not (.Values.serviceAccount).create) (include "steadfast.serviceAccount" $) }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      containers:
        - name: shrink
          {{- include "steadfast.hookContainer" . | nindent 10 }}
          args:
            - node
            - shrink
            - --yes
            - --reason=scale-down
            - --keep={{ include "steadfast.addresses" (list . (print ".$(NAMESPACE).svc:" $ports.peer)) }}
{{- end }}
