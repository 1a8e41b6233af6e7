{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: quorate
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector: { matchLabels: { app: quorate } }
  endpoints:
    - { port: metrics, interval: 15s }
{{- end }}
{{- if .Values.monitoring.prometheusRule }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: quorate
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  {{- /* A copy of cluster/deploy/alerts.yml, because Helm reads no files outside the chart. */}}
  {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
