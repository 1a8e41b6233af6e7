{{- /*
Runs `kvctl cluster init` for a first `helm install`. A hook cannot do this, because it would run only
after `--wait`, which waits for ready pods.

It must never run again, since nodes that have lost their volumes look new:

- An upgrade does not render it, and so deletes it.
- Neither does an install over any claim of a node.
- Nor does `helm template`, which Argo CD repeats at each sync. There, `lookup` returns no list.
- Flux repeats an install after the namespace is lost, so where it runs, `init` has no default.
- A rollback or a drift correction can recreate the Job, so it expires after an hour.
*/}}
{{- define "quorate.isFirstInstall" -}}
{{- if and .Release.IsInstall (or .Values.init (not (hasKey .Values "init"))) }}
{{- $claims := lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}
{{- $isFirst := not (empty $claims) }}
{{- range $claims.items }}
{{- if hasPrefix "data-quorate-" .metadata.name }}{{ $isFirst = false }}{{ end }}
{{- end }}
{{- if and $isFirst (not .Values.init) (.Capabilities.APIVersions.Has "helm.toolkit.fluxcd.io/v2") }}
{{- fail "init must be set, because this Kubernetes cluster runs Flux, which would create an empty Quorate cluster whenever the namespace is lost. Nothing was installed. In a HelmRelease, set init: false, and see \"Initialize a cluster\" in the runbooks. For a helm install by hand, pass --set init=true." }}
{{- end }}
{{- if $isFirst }}true{{ end }}
{{- end }}
{{- end }}

{{- if include "quorate.isFirstInstall" . }}
apiVersion: batch/v1
kind: Job
metadata: { name: quorate-init }
spec:
  template:
    metadata:
      labels: { app: quorate-init }
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      restartPolicy: OnFailure
      containers:
        - name: init
          # Exit code 4 means that the cluster exists. As process 1, the shell needs a trap to stop.
          command:
            - sh
            - -c
            - |
              trap 'kill $!; exit 143' TERM
              left=$(({{ now | dateModify "1h" | unixEpoch }} - $(date +%s)))
              if [ $left -le 0 ]; then
                echo 'This Job has expired, and does nothing. If the cluster is new, run: kvctl cluster init'
                exit 0
              fi
              kvctl cluster init --wait ${left}s &
              wait $! || [ $? = 4 ]
          {{- include "quorate.client" . | nindent 10 }}
      volumes:
        {{- include "quorate.nodeIdentity" . | nindent 8 }}
{{- end }}
