{{- /* The policy is part of the cluster's state, so no setting of a node can give it. */}}
{{- with .Values.evictionPolicy }}
{{ include "steadfast.setupJob" (dict "root" $ "task" "eviction" "args" (list "cluster" "eviction" .)) }}
{{- end }}
