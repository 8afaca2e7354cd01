{{/*
`helm upgrade --reuse-values` takes the defaults of the installed chart in place of values.yaml. So every value that an
earlier chart lacked may be missing, and has its default in the templates.
*/}}

{{/* All names begin with this one. The volumes are found by it, so its default must never change. */}}
{{- define "steadfast.name" -}}
{{- $name := .Values.fullnameOverride | default (list .Release.Name .Values.nameOverride | compact | join "-") }}
{{- /* A CronJob's name has at most 52 characters, and ours ends in -backup. */}}
{{- if and (ne $name .Release.Name) (lt 45 (len $name)) }}
{{- fail (printf "the name %s has more than 45 characters: shorten nameOverride or fullnameOverride" $name) }}
{{- end }}
{{- $name }}
{{- end }}

{{/* Merges a list of maps. A later field replaces an earlier one whole, even if it is false or 0. */}}
{{- define "steadfast.overlay" -}}
{{- $all := dict }}
{{- range . }}{{ range $key, $value := . }}{{ $_ := set $all $key $value }}{{ end }}{{ end }}
{{- toJson $all }}
{{- end }}

{{/* It takes the root, and any maps of further labels. Selectors use `app`, so no value may replace that. */}}
{{- define "steadfast.labels" -}}
{{- $root := first . }}
{{- $usual := dict "app.kubernetes.io/name" "steadfast" "app.kubernetes.io/instance" $root.Release.Name }}
{{- $own := dict "app" (include "steadfast.name" $root) }}
{{- include "steadfast.overlay" (concat (list $usual $root.Values.commonLabels) (rest .) (list $own)) }}
{{- end }}

{{/* For pods other than nodes, which the services must not select. It takes the root and the task's name. */}}
{{- define "steadfast.taskLabels" -}}
{{- $labels := include "steadfast.labels" (initial .) | fromJson }}
{{- set $labels "app" (print $labels.app "-" (last .)) | toJson }}
{{- end }}

{{/* Helm reads the numbers of a values file as floats, and would print 20270101 as 2.0270101e+07. */}}
{{- define "steadfast.text" -}}
{{ if kindIs "float64" . }}{{ int64 . }}{{ else if not (kindIs "invalid" .) }}{{ . }}{{ end }}
{{- end }}

{{- define "steadfast.image" -}}
{{- $tag := include "steadfast.text" .Values.image.tag | default .Chart.AppVersion -}}
image: {{ list (print .Values.image.repository ":" $tag) .Values.image.digest | compact | join "@" | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- define "steadfast.tokenSecret" -}}
{{ .Values.token.existingSecret | default (include "steadfast.name" .) }}
{{- end }}

{{/* Empty without TLS. */}}
{{- define "steadfast.tlsSecret" -}}
{{- $tls := .Values.tls }}
{{- if and $tls.existingSecret $tls.certManager.issuerRef }}
{{- fail "set tls.existingSecret or tls.certManager.issuerRef, not both" }}
{{- else if $tls.certManager.issuerRef }}
{{- include "steadfast.name" . }}-tls
{{- else if $tls.existingSecret }}
{{- $tls.existingSecret }}
{{- else if $tls.requireClientCerts }}
{{- fail "tls.requireClientCerts needs tls.existingSecret or tls.certManager.issuerRef" }}
{{- end }}
{{- end }}

{{/* The numbers of the open ports by name, as the settings have them. An empty address closes a port. */}}
{{- define "steadfast.ports" -}}
{{- $settings := include "steadfast.settings" . | fromJson }}
{{- $ports := dict }}
{{- $taken := dict }}
{{- range $setting, $usual := dict "http" 7301 "peer" 7401 "redis" 7501 "redis_cluster" 7601 "memcached" 7701 "sentinel" 7801 }}
{{- $address := dig $setting (print "0.0.0.0:" $usual) $settings }}
{{- if or $address (has $setting (list "http" "peer")) }}
{{- $number := splitList ":" $address | last | atoi }}
{{- if not (and (regexMatch `^.+:\d+$` $address) (le 1 $number) (le $number 65535)) }}
{{- fail (printf "settings.%s is %q, but must be an address with a port, such as 0.0.0.0:%d" $setting $address $usual) }}
{{- end }}
{{- with get $taken (toString $number) }}
{{- fail (printf "settings.%s and settings.%s both have the port %d" . $setting $number) }}
{{- end }}
{{- $_ := set $taken (toString $number) $setting }}
{{- $_ := set $ports (replace "_" "-" $setting) (toString $number) }}
{{- end }}
{{- end }}
{{- toJson $ports }}
{{- end }}

{{/* The addresses of all pods, between commas. It takes the root, and what follows a pod's name and service. */}}
{{- define "steadfast.addresses" -}}
{{- $name := include "steadfast.name" (first .) }}
{{- $suffix := last . }}
{{- range until (int (first .).Values.replicas) }}{{ if . }},{{ end }}{{ $name }}-{{ . }}.{{ $name }}-nodes{{ $suffix }}{{ end }}
{{- end }}

{{/* What the pods of nodes and of jobs share. */}}
{{- define "steadfast.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
{{- $security := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if ne (toString .Values.userId) "auto" }}
{{- range list "runAsUser" "runAsGroup" "fsGroup" }}
{{- $_ := set $security . ($.Values.userId | default 7301 | int64) }}
{{- end }}
{{- end }}
securityContext: {{- include "steadfast.overlay" (list $security .Values.podSecurityContext) | fromJson | toYaml | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
volumes:
  - name: token
    secret: { secretName: {{ include "steadfast.tokenSecret" . | quote }}, defaultMode: 288 }
  {{- with include "steadfast.tlsSecret" . }}
  - name: tls
    secret: { secretName: {{ . | quote }}, defaultMode: 288 }
  {{- end }}
{{- end }}

{{- define "steadfast.container" -}}
{{ include "steadfast.image" . }}
{{- $security := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
securityContext: {{- include "steadfast.overlay" (list $security .Values.securityContext) | fromJson | toYaml | nindent 2 }}
volumeMounts:
  - { name: token, mountPath: /etc/steadfast, readOnly: true }
  {{- if include "steadfast.tlsSecret" . }}
  - { name: tls, mountPath: /etc/steadfast-tls, readOnly: true }
  {{- end }}
{{- end }}

{{/* The variables with which `steadfast` logs in. */}}
{{- define "steadfast.login" -}}
- name: NAMESPACE
  valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
- { name: STEADFAST_TOKEN_FILE, value: /etc/steadfast/token }
{{- if include "steadfast.tlsSecret" . }}
- { name: STEADFAST_CA, value: "/etc/steadfast-tls/{{ .Values.tls.files.ca }}" }
{{- end }}
{{- if .Values.tls.requireClientCerts }}
- { name: STEADFAST_CERT, value: "/etc/steadfast-tls/{{ .Values.tls.files.combined }}" }
{{- end }}
{{- end }}

{{/* The value `settings`, checked and as text. A node would only warn of a variable that it does not know. */}}
{{- define "steadfast.settings" -}}
{{- $known := regexFindAll `\S+` (.Files.Get "settings.txt") -1 }}
{{- $otherVariables := list "log" "config" "endpoints" "ca" "cert" }}
{{- $owned := dict "data" "persistence" "token_file" "token" "seeds" "replicas" "cluster_size" "replicas" "cluster_shards" "shards" "zone" "zones" }}
{{- $settings := dict }}
{{- range $setting, $value := .Values.settings }}
{{- if not (kindIs "invalid" $value) }}
{{- if hasKey $owned $setting }}
{{- fail (printf "settings.%s is set by the chart: use the value `%s`" $setting (get $owned $setting)) }}
{{- else if not (has $setting (concat $known $otherVariables)) }}
{{- fail (printf "settings.%s is not a setting of steadfast %s, which has: %s" $setting $.Chart.AppVersion (join ", " $known)) }}
{{- end }}
{{- $_ := set $settings $setting (include "steadfast.text" $value) }}
{{- end }}
{{- end }}
{{- toJson $settings }}
{{- end }}

{{/* Empty for the namespace's default account. */}}
{{- define "steadfast.serviceAccount" -}}
{{- with .Values.serviceAccount }}
{{- if .name }}{{ .name }}{{ else if .create }}{{ include "steadfast.name" $ }}{{ end }}
{{- end }}
{{- end }}

{{/*
Kubernetes fills each of these fields from the other. Unless Helm owns both, a workload keeps naming an account that an
upgrade or a rollback has deleted, and can start no pod.
*/}}
{{- define "steadfast.runAs" -}}
serviceAccountName: {{ . | quote }}
serviceAccount: {{ . | quote }}
{{- end }}

{{/* It takes the values, the probe's name, its path and its usual timing. */}}
{{- define "steadfast.probe" -}}
{{- $probe := include "steadfast.overlay" (list .timing (get .values .name | default dict)) | fromJson }}
{{- if not (or $probe.exec $probe.tcpSocket) }}
{{- $_ := set $probe "httpGet" (merge ($probe.httpGet | default dict) (dict "path" .path "port" "http")) }}
{{- end }}
{{- if dig "enabled" true $probe }}
{{- dict .name (omit $probe "enabled") | toYaml }}
{{- end }}
{{- end }}

{{/* The value `affinity`, with the term that keeps nodes on different hosts. */}}
{{- define "steadfast.affinity" -}}
{{- $affinity := .Values.affinity | default dict | deepCopy }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (dict "app" (include "steadfast.name" .))) }}
{{- $rule := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- if not .Values.requireDistinctHosts }}
{{- $rule = "preferredDuringSchedulingIgnoredDuringExecution" }}
{{- $term = dict "weight" 100 "podAffinityTerm" $term }}
{{- end }}
{{- $apart := $affinity.podAntiAffinity | default dict }}
{{- $_ := set $apart $rule (append (get $apart $rule | default list) $term) }}
{{- set $affinity "podAntiAffinity" $apart | toYaml }}
{{- end }}

{{/* The container of a hook, without its name and arguments. It asks the pods themselves, which need not be ready. */}}
{{- define "steadfast.hookContainer" -}}
{{- $port := (include "steadfast.ports" . | fromJson).http -}}
{{ include "steadfast.container" . }}
env:
  {{- include "steadfast.login" . | nindent 2 }}
  - { name: STEADFAST_ENDPOINTS, value: "{{ include "steadfast.addresses" (list . (print ".$(NAMESPACE).svc:" $port)) }}" }
resources: {{ (.Values.hooks).resources | default (dict "requests" (dict "cpu" "10m" "memory" "32Mi")) | toJson }}
{{- end }}

{{/* The metadata of a hook's pod. It takes the root and the task's name. */}}
{{- define "steadfast.hookMetadata" -}}
labels: {{ include "steadfast.taskLabels" . }}
{{- with ((first .).Values.hooks).podAnnotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}
