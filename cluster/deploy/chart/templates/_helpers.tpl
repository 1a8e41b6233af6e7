{{/* Settings of every pod. With quorate.containerSecurity, they meet the restricted Pod Security Standard. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- range $field, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "quorate.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The spec of a volume claim. Takes a storage value. */}}
{{- define "quorate.claim" -}}
accessModes: [ReadWriteOnce]
resources: { requests: { storage: {{ .size }} } }
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* The addresses of the first three nodes, which every cluster has. */}}
{{- define "quorate.endpoints" -}}
{{- $service := printf "quorate.%s.svc:7101" .Release.Namespace -}}
quorate-0.{{ $service }},quorate-1.{{ $service }},quorate-2.{{ $service }}
{{- end }}

{{/* The kvctl container of a backup or restore pod, without its name and command. */}}
{{- define "quorate.kvctl" -}}
image: {{ quote .Values.image }}
env:
  - name: QUORATE_IDENTITY
    value: /etc/quorate{{ if not .Values.certManager.enabled }}/identity.pem{{ end }}
  - name: KVCTL_ENDPOINTS
    value: {{ include "quorate.endpoints" . }}
resources: {{ toJson .Values.backup.resources }}
{{ include "quorate.containerSecurity" . }}
volumeMounts:
  - { name: backups, mountPath: /backups }
  - { name: identity, mountPath: /etc/quorate, readOnly: true }
{{- end }}

{{/* The rclone container of a backup or restore pod, without its name and command. */}}
{{- define "quorate.rclone" -}}
image: {{ quote .Values.backup.upload.image }}
env:
  - { name: RCLONE_CONFIG, value: /etc/rclone/rclone.conf }
resources: {{ toJson .Values.backup.resources }}
{{ include "quorate.containerSecurity" . }}
volumeMounts:
  - { name: backups, mountPath: /backups }
  - { name: rclone, mountPath: /etc/rclone, readOnly: true }
{{- end }}

{{/* The rclone destination, ready for a folder name. "remote:" gets no slash, which would make the path absolute. */}}
{{- define "quorate.remote" -}}
{{- $remote := required "restore.download needs backup.upload.remote" .Values.backup.upload.remote -}}
{{ $remote }}{{ if not (regexMatch "[:/]$" $remote) }}/{{ end }}
{{- end }}
