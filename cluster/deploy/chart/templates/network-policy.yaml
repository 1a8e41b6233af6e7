{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: quorate }
spec:
  podSelector: { matchLabels: { app: quorate } }
  policyTypes: [Ingress]
  ingress:
    # Pods in this namespace, including the other nodes and the backup and restore Jobs.
    - from: [{ podSelector: {} }]
      ports: [{ port: 7101 }, { port: 9101 }]
    {{- with .Values.networkPolicy.clients }}
    - from: {{ toJson . }}
      ports: [{ port: 7101 }]
    {{- end }}
    {{- with .Values.networkPolicy.metrics }}
    - from: {{ toJson . }}
      ports: [{ port: 9101 }]
    {{- end }}
{{- end }}
