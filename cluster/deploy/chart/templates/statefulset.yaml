{{- include "quorate.checkInitialValues" . -}}
{{- $cells := int (include "quorate.cells" .) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: quorate }
spec:
  serviceName: quorate
  replicas: {{ .Values.replicas }}
  # Start all pods at once, because the first cannot become ready without the others.
  podManagementPolicy: Parallel
  # Give watches time to reconnect to a restarted node before the next one stops.
  minReadySeconds: 10
  selector: { matchLabels: { app: quorate } }
  template:
    metadata:
      labels: { app: quorate }
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: { matchLabels: { app: quorate } }
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ .Values.zones.label }}
                labelSelector: { matchLabels: { app: quorate } }
        {{- with .Values.zones.names }}
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - { key: {{ $.Values.zones.label }}, operator: In, values: {{ toJson . }} }
        {{- end }}
      {{- if .Values.zones.required }}
      topologySpreadConstraints:
        # Keep Quorate's zones a, b and c in different real zones. Only the first three pods count:
        # a strict rule for all pods would block restarts in healthy zones during a zone outage.
        - topologyKey: {{ .Values.zones.label }}
          maxSkew: 1
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchExpressions:
              - key: statefulset.kubernetes.io/pod-name
                operator: In
                values: [quorate-0, quorate-1, quorate-2]
      {{- end }}
      containers:
        - name: quorate
          image: {{ quote .Values.image }}
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: QUORATE_IDENTITY, value: /etc/quorate/$(POD){{ if not .Values.certManager.enabled }}.pem{{ end }} }
            {{- if or .Values.certManager.enabled (gt $cells 1) }}
            # The initial members. Further pods find the cluster through the seeds.
            - name: QUORATE_MEMBERS
              value: {{ include "quorate.members" . }}
            - name: QUORATE_SEEDS
              value: {{ include "quorate.seeds" . }}
            - name: KVCTL_ENDPOINTS
              value: {{ include "quorate.endpoints" . }}
            {{- end }}
            {{- if gt $cells 1 }}
            - { name: QUORATE_CELLS, value: 'true' }
            {{- end }}
            {{- if .Values.keyGroups }}
            - { name: QUORATE_KEY_GROUPS, value: 'true' }
            {{- end }}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - { name: grpc, containerPort: 7101 }
            - { name: metrics, containerPort: 9101 }
          lifecycle:
            # Wait until the other nodes can serve all keys, leaving 30 seconds for the shutdown.
            preStop:
              exec:
                command: [kvctl, cluster, prepare-stop, '127.0.0.1:7101', --wait, {{ sub .Values.terminationGracePeriodSeconds 30 }}s]
          startupProbe:
            httpGet: { path: /health/live, port: metrics }
            periodSeconds: 2
            failureThreshold: 300
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: { path: /health/live, port: metrics }
            timeoutSeconds: 5
            failureThreshold: 6
            # Restart a hung node promptly, instead of waiting for its preStop hook.
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: { path: /health/ready, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
            {{- if semverCompare "<1.34.0-0" .Capabilities.KubeVersion.Version }}
            # These versions ignore minReadySeconds with Parallel, so readiness itself takes that long.
            successThreshold: 6
            {{- end }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          {{- include "quorate.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: identities, mountPath: /etc/quorate, readOnly: true }
      volumes:
        - name: identities
          # Mode 288 is 0440 in octal.
          {{- if .Values.certManager.enabled }}
          projected:
            defaultMode: 288
            sources:
              {{- range until (int .Values.replicas) }}
              - secret:
                  name: quorate-{{ . }}
                  items:
                    - { key: tls.key, path: quorate-{{ . }}/tls.key }
                    - { key: tls.crt, path: quorate-{{ . }}/tls.crt }
                    - { key: ca.crt, path: quorate-{{ . }}/ca.crt }
              {{- end }}
          {{- else }}
          secret: { secretName: quorate-identities, defaultMode: 288 }
          {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        {{- include "quorate.claim" .Values.storage | nindent 8 }}
