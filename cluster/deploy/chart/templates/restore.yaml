{{- $restore := .Values.restore }}
{{- if $restore.folder }}
{{- if .Release.IsUpgrade }}
{{- fail "restore.folder must be empty in an upgrade, or later upgrades would repeat the restore. Pass `--set restore.folder=`, and create the Job with `helm template --show-only templates/restore.yaml`." }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata: { name: quorate-restore }
spec:
  # kvctl retries temporary failures itself. Any other failure needs an operator's decision.
  backoffLimit: 0
  template:
    metadata: { labels: { app: quorate-restore } }
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      restartPolicy: Never
      {{- if $restore.download }}
      initContainers:
        - name: download
          {{- if has "--list" $restore.args }}
          # A list reads every file.
          command: [rclone, copy, --verbose]
          {{- else }}
          command:
            - sh
            - -c
            - |
              {{- .Files.Get "download-chain.sh" | trim | nindent 14 }}
            - download-chain.sh
          {{- end }}
          args:
            - {{ print (include "quorate.remote" .) $restore.folder | quote }}
            - /backups/{{ $restore.folder }}
            {{- with include "quorate.restoreTime" . }}
            - {{ quote . }}
            {{- end }}
          {{- include "quorate.rclone" . | nindent 10 }}
      {{- end }}
      containers:
        - name: restore
          command: [kvctl, restore, /backups/{{ $restore.folder }}]
          args: {{ toJson $restore.args }}
          {{- include "quorate.kvctl" . | nindent 10 }}
      volumes:
        {{- include "quorate.nodeIdentity" . | nindent 8 }}
        {{- if $restore.download }}
        - name: backups
          ephemeral:
            volumeClaimTemplate:
              spec:
                {{- include "quorate.claim" .Values.backup.storage | nindent 16 }}
        - name: rclone
          secret: { secretName: {{ quote .Values.backup.upload.secretName }}, defaultMode: 288 }
        {{- else }}
        - name: backups
          persistentVolumeClaim: { claimName: quorate-backups }
        {{- end }}
{{- end }}
