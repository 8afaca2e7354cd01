{{/* The pod of `steadfast backup` or `steadfast stream`. It takes the root and the command, which also names its values. */}}
{{- define "steadfast.copyPod" -}}
{{- $root := first . }}
{{- $command := last . }}
{{- $name := include "steadfast.name" $root }}
{{- $ports := include "steadfast.ports" $root | fromJson }}
{{- with get $root.Values $command -}}
metadata:
  labels: {{ include "steadfast.taskLabels" (list $root $command) }}
{{- with merge (empty .publicKey | ternary dict (dict "public-key" .publicKey)) (.podAnnotations | default dict) }}
  annotations: {{ toJson . }}
{{- end }}
spec:
  {{- include "steadfast.pod" $root | nindent 2 }}
    # A backup is written here before it is uploaded.
    - { name: scratch, emptyDir: {} }
    {{- range .extraVolumes }}
    - {{ toJson . }}
    {{- end }}
    {{- if .publicKey }}
    - name: key
      downwardAPI:
        items: [{ path: public, fieldRef: { fieldPath: "metadata.annotations['public-key']" } }]
    {{- end }}
    {{- with .standbyTokenSecret }}
    - name: standby
      secret: { secretName: {{ . | quote }}, defaultMode: 288 }
    {{- end }}
    {{- with .standbyCaSecret }}
    - name: standby-ca
      secret: { secretName: {{ . | quote }}, items: [{ key: ca.crt, path: ca.crt }] }
    {{- end }}
  restartPolicy: {{ eq $command "stream" | ternary "Always" "Never" }}
  {{- with .serviceAccountName | default (include "steadfast.serviceAccount" $root) }}
  {{- include "steadfast.runAs" . | nindent 2 }}
  {{- end }}
  containers:
    - name: {{ $command }}
      {{- include "steadfast.container" $root | nindent 6 }}
        - { name: scratch, mountPath: /tmp }
        {{- range .extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
        {{- if .publicKey }}
        - { name: key, mountPath: /etc/steadfast-key, readOnly: true }
        {{- end }}
        {{- if .standbyTokenSecret }}
        - { name: standby, mountPath: /etc/steadfast-standby, readOnly: true }
        {{- end }}
        {{- if .standbyCaSecret }}
        - { name: standby-ca, mountPath: /etc/steadfast-standby-ca, readOnly: true }
        {{- end }}
      args:
        - {{ $command }}
        - {{ print "--to=" .to | quote }}
        {{- if not (hasPrefix "http" .to) }}
        - {{ print "--keep=" (.keep | default "30d") | quote }}
        {{- end }}
        {{- with .every }}
        - {{ print "--every=" . | quote }}
        {{- end }}
        {{- if .standbyTokenSecret }}
        - --standby-token-file=/etc/steadfast-standby/token
        {{- end }}
        {{- if .standbyCaSecret }}
        - --standby-ca=/etc/steadfast-standby-ca/ca.crt
        {{- end }}
        {{- if .publicKey }}
        - --key=/etc/steadfast-key/public
        {{- end }}
      {{- with .credentialsSecret }}
      envFrom:
        - secretRef: { name: {{ . | quote }} }
      {{- end }}
      env:
        {{- include "steadfast.login" $root | nindent 8 }}
        - { name: STEADFAST_ENDPOINTS, value: "{{ $name }}.$(NAMESPACE).svc:{{ $ports.http }}" }
      resources: {{ .resources | default (dict "requests" (dict "cpu" "100m" "memory" "128Mi")) | toJson }}
{{- end }}
{{- end }}
