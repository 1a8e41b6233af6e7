{{- /* After `helm upgrade --reuse-values` from an older chart, there are no gateway values. */}}
{{- $gateway := .Values.gateway | default dict }}
{{- if $gateway.enabled }}
{{- if eq (empty $gateway.tlsSecret) (not $gateway.behindTlsProxy) }}
{{- fail "gateway.enabled needs exactly one of gateway.tlsSecret, the name of a kubernetes.io/tls Secret, and gateway.behindTlsProxy=true, if a proxy provides HTTPS" }}
{{- end }}
{{- $scheme := ternary "http" "https" $gateway.behindTlsProxy }}
apiVersion: apps/v1
kind: Deployment
metadata: { name: quorate-gateway }
spec:
  replicas: {{ $gateway.replicas }}
  strategy:
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  selector: { matchLabels: { app: quorate-gateway } }
  template:
    metadata:
      labels: { app: quorate-gateway }
      {{- with $gateway.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      # After the delay, requests get twice the timeout to finish.
      terminationGracePeriodSeconds: {{ add $gateway.stopDelaySeconds (mul 2 $gateway.timeoutSeconds) 10 }}
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" .Values.zones.label | uniq }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: quorate-gateway } }
          # Ignore the pods that a rollout is about to stop.
          matchLabelKeys: [pod-template-hash]
        {{- end }}
      containers:
        - name: gateway
          image: {{ quote .Values.image }}
          args:
            - gateway
            - '--host=::'
            - --port=7100
            - --metrics-port=[::]:9101
            - --endpoints={{ include "quorate.endpoints" . }}
            - --tokens=/etc/quorate/clients
            {{- if $gateway.tlsSecret }}
            - --tls-cert=/etc/quorate/tls/tls.crt
            - --tls-key=/etc/quorate/tls/tls.key
            {{- else }}
            - --behind-tls-proxy
            {{- end }}
            - --timeout={{ $gateway.timeoutSeconds }}s
            - --stop-delay={{ $gateway.stopDelaySeconds }}s
            {{- range $gateway.args }}
            - {{ quote . }}
            {{- end }}
          ports:
            - { name: {{ $scheme }}, containerPort: 7100 }
            - { name: metrics, containerPort: 9101 }
          startupProbe:
            httpGet: { path: /health/live, port: metrics }
            periodSeconds: 2
            # The gateway waits up to its timeout for the nodes before it listens.
            failureThreshold: {{ add 30 $gateway.timeoutSeconds }}
          livenessProbe:
            httpGet: { path: /health/live, port: metrics }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /health/ready, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson $gateway.resources }}
          {{- include "quorate.containerSecurity" . | nindent 10 }}
          # Whole folders, because Kubernetes never refreshes a subPath.
          volumeMounts:
            - { name: clients, mountPath: /etc/quorate/clients, readOnly: true }
            {{- if $gateway.tlsSecret }}
            - { name: tls, mountPath: /etc/quorate/tls, readOnly: true }
            {{- end }}
      volumes:
        - name: clients
          secret: { secretName: {{ quote $gateway.clientsSecret }}, defaultMode: 288 }
        {{- with $gateway.tlsSecret }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 288 }
        {{- end }}
---
apiVersion: v1
kind: Service
metadata: { name: quorate-gateway, labels: { app: quorate-gateway } }
spec:
  selector: { app: quorate-gateway }
  ports:
    - { name: {{ $scheme }}, port: 7100, appProtocol: {{ $scheme }} }
    - { name: metrics, port: 9101, appProtocol: http }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: quorate-gateway }
spec:
  maxUnavailable: 1
  # No gateway is ready while the nodes are down, which must not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: { matchLabels: { app: quorate-gateway } }
{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: quorate-gateway
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector: { matchLabels: { app: quorate-gateway } }
  endpoints:
    - { port: metrics, interval: 15s }
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: quorate-gateway }
spec:
  podSelector: { matchLabels: { app: quorate-gateway } }
  policyTypes: [Ingress]
  ingress:
    - from: [{ podSelector: {} }]
      ports: [{ port: 7100 }, { port: 9101 }]
    {{- with .Values.networkPolicy.gatewayClients }}
    - from: {{ toJson . }}
      ports: [{ port: 7100 }]
    {{- end }}
    {{- with .Values.networkPolicy.metrics }}
    - from: {{ toJson . }}
      ports: [{ port: 9101 }]
    {{- end }}
{{- end }}
{{- end }}
