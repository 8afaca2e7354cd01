{{/* The template of the nodes' pods. */}}
{{- define "steadfast.nodePod" -}}
{{- $name := include "steadfast.name" . -}}
{{- $ports := include "steadfast.ports" . | fromJson }}
{{- $host := printf "$(POD).%s-nodes.$(NAMESPACE).svc" $name }}
{{- $settings := dict "advertise_http" (print $host ":" $ports.http) "advertise_peer" (print $host ":" $ports.peer) }}
{{- range $port, $number := $ports }}
{{- $_ := set $settings (replace "-" "_" $port) (print "0.0.0.0:" $number) }}
{{- end }}
{{- if include "steadfast.tlsSecret" . }}
{{- range list "cert" "key" "ca" }}
{{- $_ := set $settings (print "tls_" .) (print "/etc/steadfast-tls/" (get $.Values.tls.files .)) }}
{{- end }}
{{- $_ := set $settings "tls_client_certs" .Values.tls.requireClientCerts }}
{{- end }}
{{- range $setting, $value := include "steadfast.settings" . | fromJson }}
{{- $_ := set $settings $setting $value }}
{{- end -}}
metadata:
  labels: {{ include "steadfast.labels" (list . .Values.podLabels) }}
  {{- with .Values.podAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- include "steadfast.pod" . | nindent 2 }}
    {{- range .Values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
  # The preStop hook could not kill a node that is PID 1.
  shareProcessNamespace: true
  # The longest wait in that hook. A node itself stops within seconds.
  terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default 3600 | int64 }}
  {{- with include "steadfast.serviceAccount" $ }}
  {{- include "steadfast.runAs" . | nindent 2 }}
  {{- end }}
  affinity: {{- include "steadfast.affinity" . | nindent 4 }}
  {{- $spread := .Values.topologySpreadConstraints | default list }}
  {{- $byZone := dict "topologyKey" "topology.kubernetes.io/zone" }}
  {{- $lacksZones := .Values.zones }}
  {{- range $spread }}{{ if eq .topologyKey $byZone.topologyKey }}{{ $lacksZones = false }}{{ end }}{{ end }}
  {{- if $lacksZones }}{{ $spread = append $spread $byZone }}{{ end }}
  {{- with $spread }}
  topologySpreadConstraints:
    {{- $usual := dict "maxSkew" 1 "whenUnsatisfiable" "DoNotSchedule" "labelSelector" (dict "matchLabels" (dict "app" $name)) }}
    {{- range . }}
    - {{ include "steadfast.overlay" (list $usual .) }}
    {{- end }}
  {{- end }}
  containers:
    - name: steadfast
      {{- include "steadfast.container" . | nindent 6 }}
        - { name: data, mountPath: /data }
        {{- range .Values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
      envFrom:
        - configMapRef: { name: {{ $name }} }
      env:
        - name: POD
          valueFrom: { fieldRef: { fieldPath: metadata.name } }
        {{- include "steadfast.login" . | nindent 8 }}
        - { name: STEADFAST_ENDPOINTS, value: "{{ $host }}:{{ $ports.http }}" }
        {{- if .Values.zones }}
        - name: STEADFAST_ZONE
          valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
        {{- end }}
        {{- range $setting, $value := $settings }}
        - { name: STEADFAST_{{ upper $setting }}, value: {{ $value | quote }} }
        {{- end }}
      ports:
        - { name: peer, containerPort: {{ $ports.peer }} }
        {{- range $port, $number := omit $ports "peer" }}
        - { name: {{ $port }}, containerPort: {{ $number }} }
        {{- end }}
      # A node answers /livez while it loads its data. Probes stay plain HTTP with TLS, too.
      {{- include "steadfast.probe" (dict "values" .Values "name" "startupProbe" "path" "/livez" "timing" (dict "periodSeconds" 2 "failureThreshold" 300 "terminationGracePeriodSeconds" 20)) | nindent 6 }}
      {{- include "steadfast.probe" (dict "values" .Values "name" "livenessProbe" "path" "/livez" "timing" (dict "timeoutSeconds" 5 "failureThreshold" 6 "terminationGracePeriodSeconds" 20)) | nindent 6 }}
      {{- include "steadfast.probe" (dict "values" .Values "name" "readinessProbe" "path" "/readyz" "timing" (dict "periodSeconds" 2)) | nindent 6 }}
      # A rollout deletes this pod even if one with a lower number is down. The node then runs on until it may stop.
      lifecycle:
        preStop:
          exec:
            command:
              - sh
              - -c
              - |
                node=$(pidof steadfast)
                # The service keeps routing to a terminating pod for a moment.
                sleep 3
                # If no ready pod is meant to stay, the whole cluster is stopping. An image has getent or BusyBox.
                ready={{ $name }}-ready.$NAMESPACE.svc
                # Only the lookup counts: wget tries one pod, which may be the one that has just failed.
                try_ready_pod() { busybox timeout 5 wget -Y off -O /dev/null "http://$ready:{{ $ports.http }}/livez" 2>&1; }
                some_pod_stays() { getent hosts "$ready" || try_ready_pod | grep '^Connecting to'; }
                # Only a no holds the node.
                is_needed() { steadfast node may-stop --unless-broken --wait=20s "$STEADFAST_ADVERTISE_PEER"; test $? -eq 9; }
                # One failed lookup does not end a wait that has begun.
                if some_pod_stays; then
                  while is_needed && { some_pod_stays || { sleep 5; some_pod_stays; }; }; do :; done
                fi
                # SIGTERM follows. If the node hangs, Kubernetes would wait out the grace period, and no longer probes it.
                { sleep 20; kill -KILL $node; } </dev/null >/dev/null 2>&1 &
      resources: {{ toJson .Values.resources }}
{{- end }}

{{/* It changes exactly when an upgrade restarts the nodes. */}}
{{- define "steadfast.nodePodChecksum" -}}
{{ include "steadfast.nodePod" . | fromYaml | toJson | sha256sum }}
{{- end }}
