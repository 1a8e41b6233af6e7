apiVersion: v1
kind: Pod
metadata:
  name: quorate-test
  labels: { app: quorate-test }
  annotations:
    helm.sh/hook: test
    # A failed pod stays until the next test, for its log.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- include "quorate.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: test
      # The probe writes, reads and deletes a reserved key through every node. Exit code 1 with
      # a report is only a warning, such as a slow disk, so the test passes if all nodes are serving.
      command:
        - sh
        - -c
        - |
          report=$(kvctl doctor --probe)
          code=$?
          echo "$report"
          [ $code = 0 ] || { [ $code = 1 ] && [ -n "$report" ] && kvctl cluster status; }
      {{- include "quorate.client" . | nindent 6 }}
  volumes:
    {{- include "quorate.nodeIdentity" . | nindent 4 }}
