{{- if not .Values.token.existingSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace .Release.Name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  labels: { app: {{ .Release.Name }} }
  annotations:
    # Like the volumes, the token outlives the release.
    helm.sh/resource-policy: keep
data:
  token: {{ dig "data" "token" (randAlphaNum 43 | b64enc) $existing | quote }}
{{- end }}
