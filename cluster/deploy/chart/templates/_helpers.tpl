{{/* Settings of every pod. With quorate.containerSecurity, they meet the restricted Pod Security Standard. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  {{- include "quorate.podSecurity" . | nindent 2 }}
{{- range $field, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/*
The defaults are here, because in values.yaml they could be removed only with null, which Argo CD and
Flux may drop, and because `helm upgrade --reuse-values` ignores the defaults of a newer chart.
*/}}
{{- define "quorate.podSecurity" -}}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if or .Values.podSecurityContext (not (hasKey .Values "podSecurityContext")) }}
{{- $context = merge $context (dict "runAsUser" 1000 "runAsGroup" 1000 "fsGroup" 1000) }}
{{- end }}
{{- range $field, $value := .Values.podSecurityContext }}
{{- $context = ternary (omit $context $field) (set $context $field $value) (kindIs "invalid" $value) }}
{{- end }}
{{- toYaml $context }}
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

{{/* The value is missing after `helm upgrade --reuse-values` from an older chart. */}}
{{- define "quorate.cells" -}}
{{ .Values.cells | default 1 }}
{{- end }}

{{/*
The first three nodes, and the three that follow the initial members. Through the latter, initial members
that all lose their volumes find the rest of the cluster. They are listed before they exist, so that
scaling restarts no pod. With cert-manager, it does anyway.
*/}}
{{- define "quorate.seeds" -}}
{{- $first := int (mul 3 (include "quorate.cells" .)) }}
{{- include "quorate.endpoints" . }}
{{- range $pod := untilStep $first (int (add $first 3)) 1 }}
{{- if or (not $.Values.certManager.enabled) (lt $pod (int $.Values.replicas)) -}}
,quorate-{{ $pod }}.quorate.{{ $.Release.Namespace }}.svc:7101
{{- end }}
{{- end }}
{{- end }}

{{/* The initial members. Every three consecutive pods form a cell, in the zones a, b and c. */}}
{{- define "quorate.members" -}}
{{- range $pod := until (int (mul 3 (include "quorate.cells" .))) -}}
{{ if $pod }},{{ end }}quorate-{{ $pod }}=quorate-{{ $pod }}.quorate.{{ $.Release.Namespace }}.svc:7101/{{ index (list "a" "b" "c") (mod $pod 3) }}
{{- end }}
{{- end }}

{{/*
Refuses values with which the nodes could not start. While no pod is ready, the installed values may
be the wrong ones, so they can be changed.
*/}}
{{- define "quorate.checkInitialValues" -}}
{{- $cells := int (include "quorate.cells" .) }}
{{- $maxCells := div .Values.replicas 3 }}
{{- if gt $cells $maxCells }}
{{- fail (printf "cells=%d needs replicas=%d or more. If you have removed a cell with kvctl, set cells=%d." $cells (mul 3 $cells) $maxCells) }}
{{- end }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace "quorate" }}
{{- if dig "status" "readyReplicas" 0 $installed }}
{{- $env := dict }}
{{- range (first $installed.spec.template.spec.containers).env }}
{{- $env = set $env .name .value }}
{{- end }}
{{- $hasKeyGroups := eq (get $env "QUORATE_KEY_GROUPS") "true" }}
{{- if ne $hasKeyGroups (.Values.keyGroups | default false) }}
{{- fail (printf "keyGroups cannot be changed after the installation. Nothing was changed. Set keyGroups=%t, or restore a backup into a new cluster." $hasKeyGroups) }}
{{- end }}
{{- $installedCells := 1 }}
{{- if $env.QUORATE_CELLS }}
{{- $installedCells = max 1 (div (len (splitList "," (get $env "QUORATE_MEMBERS"))) 3) }}
{{- end }}
{{- if ne $cells (min $installedCells $maxCells) }}
{{- fail (printf "cells does not resize a running cluster. Nothing was changed. Set cells=%d, and see \"Add a cell\" or \"Remove a cell\" in the runbooks." (min $installedCells $maxCells)) }}
{{- end }}
{{- end }}
{{- end }}

{{/* A volume with a node's identity. It has administrator rights, so Kubernetes needs no admin key. */}}
{{- define "quorate.nodeIdentity" -}}
- name: identity
  secret:
    defaultMode: 288
    {{- if .Values.certManager.enabled }}
    secretName: quorate-0
    {{- else }}
    secretName: quorate-identities
    items: [{ key: quorate-0.pem, path: identity.pem }]
    {{- end }}
{{- end }}

{{/* A kvctl container, without its name and command. It ends with its list of mounts. */}}
{{- define "quorate.client" -}}
image: {{ quote .Values.image }}
env:
  - name: QUORATE_IDENTITY
    value: /etc/quorate{{ if not .Values.certManager.enabled }}/identity.pem{{ end }}
  - name: KVCTL_ENDPOINTS
    value: {{ include "quorate.endpoints" . }}
resources: {{ toJson .Values.backup.resources }}
{{ include "quorate.containerSecurity" . }}
volumeMounts:
  - { name: identity, mountPath: /etc/quorate, readOnly: true }
{{- end }}

{{/* The same for a backup or restore pod. */}}
{{- define "quorate.kvctl" -}}
{{ include "quorate.client" . }}
  - { name: backups, mountPath: /backups }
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

{{/* The last millisecond that --at in restore.args includes, in UTC, as kvctl reads it. Empty without --at. */}}
{{- define "quorate.restoreTime" -}}
{{- $at := "" }}
{{- $previous := "" }}
{{- range .Values.restore.args }}
{{- if or (eq $previous "--at") (hasPrefix "--at=" .) }}{{ $at = trimPrefix "--at=" . }}{{ end }}
{{- $previous = . }}
{{- end }}
{{- if $at }}
{{- $time := regexReplaceAll `^(\d{4})(\d\d)(\d\dT\d\d)(\d\d)(\d\dZ)$` $at "${1}-${2}-${3}:${4}:${5}" }}
{{- $time = regexReplaceAll `(T\d\d:\d\d:\d\d)([Z+-])` $time "${1}.999${2}" }}
{{- $time = regexReplaceAll `(T\d\d:\d\d)([Z+-])` $time "${1}:00${2}" }}
{{- $parsed := toDate "2006-01-02T15:04:05Z07:00" $time }}
{{- if $parsed.IsZero }}
{{- fail (printf "restore.args: --at needs a time with its zone, as in 2026-12-18T16:00Z, but got %s" $at) }}
{{- end }}
{{- dateInZone "2006-01-02T15:04:05.000Z" $parsed "UTC" }}
{{- end }}
{{- end }}
