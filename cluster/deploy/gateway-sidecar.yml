# An application with the HTTP gateway as its sidecar: see cli/gateway/operations.md. The same pod template works
# in a Deployment, without `restartPolicy: Never`.
apiVersion: batch/v1
kind: Job
metadata: { name: gateway-example }
spec:
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      initContainers:
        - name: gateway
          # This makes it a sidecar, which starts before the application and stops after it.
          restartPolicy: Always
          image: QUORATE_IMAGE
          # --insecure lends the identity to every container of this pod. No other pod can connect.
          args: [gateway, --port, '7100', --identity, /etc/quorate/identity.pem, --insecure]
          # An httpGet probe cannot reach the pod's loopback address.
          startupProbe:
            exec:
              command:
                - node
                - -e
                - fetch('http://127.0.0.1:7100/health/ready').then(({ ok }) => ok || process.exit(1))
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 60
          resources:
            requests: { cpu: 100m, memory: 192Mi }
            limits: { memory: 1Gi }
          volumeMounts: [{ name: identity, mountPath: /etc/quorate, readOnly: true }]
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
      containers:
        # Replace this container with your application. It needs no identity of its own.
        - name: app
          image: QUORATE_IMAGE
          command:
            - node
            - -e
            - |
              fetch('http://127.0.0.1:7100/v1/counters/example/runs', { method: 'POST' })
                .then(async (response) => console.log(await response.text()))
          securityContext: *restricted
      volumes:
        - name: identity
          secret: { secretName: quorate-shop, defaultMode: 0440 }
