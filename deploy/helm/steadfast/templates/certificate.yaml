{{- with .Values.tls.certManager.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $.Release.Name }}
  labels: { app: {{ $.Release.Name }} }
spec:
  secretName: {{ include "steadfast.tlsSecret" $ }}
  issuerRef: {{ toJson . }}
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  usages: [digital signature, server auth, client auth]
  {{- if $.Values.tls.requireClientCerts }}
  additionalOutputFormats: [{ type: CombinedPEM }]
  {{- end }}
  dnsNames:
    {{- range $name := list $.Release.Name (print $.Release.Name "-nodes") (print "*." $.Release.Name "-nodes") }}
    {{- range list "" (print "." $.Release.Namespace) (print "." $.Release.Namespace ".svc") (print "." $.Release.Namespace ".svc.cluster.local") }}
    {{- /* Clients refuse a wildcard before a single label. */}}
    {{- if or . (not (hasPrefix "*" $name)) }}
    - {{ print $name . | quote }}
    {{- end }}
    {{- end }}
    {{- end }}
    {{- range $.Values.tls.certManager.dnsNames }}
    - {{ . | quote }}
    {{- end }}
{{- end }}
