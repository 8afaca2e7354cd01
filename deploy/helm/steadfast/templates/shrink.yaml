{{- /*
Only this job takes nodes out, so no restart is ever mistaken for a scale-down. It runs before the pods go, and again
afterwards, for one that has restarted and joined in between. An upgrade that is known not to shrink runs without it, so
that it works on a cluster that is down. A rollback runs the hooks that were rendered for its target, so it always has it.
*/}}
{{- $current := dig "spec" "replicas" 1000 (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) }}
{{- $mayShrink := lt (int .Values.replicas) (int $current) }}
{{- if .Values.shrink.enabled }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-shrink
  annotations:
    helm.sh/hook: pre-rollback,post-rollback{{ if $mayShrink }},pre-upgrade,post-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 4
  activeDeadlineSeconds: {{ int .Values.shrink.timeoutSeconds }}
  template:
    spec:
      {{- include "steadfast.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: shrink
          {{- include "steadfast.container" . | nindent 10 }}
          args:
            - node
            - shrink
            - --yes
            - --reason=scale-down
            - --keep={{ include "steadfast.addresses" (list . ".$(NAMESPACE).svc:7401") }}
          env:
            {{- include "steadfast.login" . | nindent 12 }}
            - { name: STEADFAST_ENDPOINTS, value: "{{ include "steadfast.addresses" (list . ".$(NAMESPACE).svc:7301") }}" }
          resources:
            requests: { cpu: 10m, memory: 32Mi }
{{- end }}
