# Does what OpenShift does, in one namespace: rejects pods with fixed ids, and assigns its own.
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicy
metadata: { name: assigned-ids }
spec:
  matchConstraints:
    namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: assigned-ids } }
    resourceRules: [{ apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods] }]
  reinvocationPolicy: Never
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        # The API server rejects a negative id.
        expression: >
          [
            JSONPatch{op: 'add', path: '/spec/securityContext/runAsUser', value: has(object.spec.securityContext.runAsUser) ? -1 : 1000680000},
            JSONPatch{op: 'add', path: '/spec/securityContext/runAsGroup', value: has(object.spec.securityContext.runAsGroup) ? -1 : 0},
            JSONPatch{op: 'add', path: '/spec/securityContext/fsGroup', value: has(object.spec.securityContext.fsGroup) ? -1 : 1000680000}
          ]
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata: { name: assigned-ids }
spec: { policyName: assigned-ids }
