{{- $name := include "steadfast.name" . -}}
{{- /*
Kubernetes restarts the pods from the last to the first, and does not wait for one with a lower number that is down. So an
upgrade that restarts them first asks whether they may stop in that order.
*/}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $count := min (dig "spec" "replicas" 0 $installed) .Values.replicas | int }}
{{- $checksum := dig "metadata" "annotations" "checksum/pod-template" "" $installed }}
{{- if and (le 3 $count) (ne $checksum (include "steadfast.nodePodChecksum" .)) }}
{{- /* The job logs in as the running nodes do, since this upgrade may change the token, TLS or the HTTP port. */}}
{{- $pod := $installed.spec.template.spec }}
{{- $node := dict }}
{{- range $pod.containers }}{{ if eq .name "steadfast" }}{{ $node = . }}{{ end }}{{ end }}
{{- $ports := dict }}
{{- range $node.ports }}{{ $_ := set $ports (.name | default "") .containerPort }}{{ end }}
{{- $endpoints := list }}
{{- $peers := list }}
{{- range until $count }}
{{- $host := printf "%s-%d.%s-nodes.%s.svc" $name . $name $.Release.Namespace }}
{{- $endpoints = append $endpoints (print $host ":" $ports.http) }}
{{- $peers = prepend $peers (print $host ":" $ports.peer) }}
{{- end }}
{{- $secrets := list "token" "tls" }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-upgrade-check
  labels: {{ include "steadfast.labels" (list $) }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    # After the job that shrinks.
    helm.sh/hook-weight: "1"
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 600
  template:
    metadata:
      {{- include "steadfast.hookMetadata" (list . "upgrade-check") | nindent 6 }}
    spec:
      {{- omit (include "steadfast.pod" . | fromYaml) "volumes" | toYaml | nindent 6 }}
      volumes:
        {{- range $pod.volumes }}
        {{- if and (has .name $secrets) .secret }}
        - {{ dict "name" .name "secret" (merge (dict "optional" true) .secret) | toJson }}
        {{- end }}
        {{- end }}
      restartPolicy: Never
      {{- with $pod.serviceAccountName }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      containers:
        - name: check
          {{- omit (include "steadfast.container" . | fromYaml) "volumeMounts" | toYaml | nindent 10 }}
          volumeMounts:
            {{- range $node.volumeMounts }}
            {{- if has .name $secrets }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
          env:
            {{- range $node.env }}
            {{- if has .name (list "STEADFAST_TOKEN_FILE" "STEADFAST_CA" "STEADFAST_CERT") }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
            - { name: STEADFAST_ENDPOINTS, value: {{ join "," $endpoints | quote }} }
          {{- /* A quota on limits would refuse a pod without any, and so an upgrade that needed no job before. */}}
          {{- $usual := dict "requests" (dict "cpu" "10m" "memory" "32Mi") "limits" (dict "cpu" "500m" "memory" "256Mi") }}
          resources: {{ (.Values.hooks).resources | default $usual | toJson }}
          # Only a no stops the upgrade. A lost secret must not prevent its repair.
          command: [sh, -c, 'steadfast "$@"; test $? -ne 9', check]
          args: [node, may-stop, --unless-broken, --wait=2m, {{ join "," $peers | quote }}]
{{- end }}
