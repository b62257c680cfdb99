# Admission policies that keep Kubernetes from harming the sets of replica-set.yaml. Apply them once: they cover all namespaces.
# If you change --set-size or the name emberkeep-set, change it here too.

# With `podManagementPolicy: Parallel`, an update ignores unready pods of lower numbers, and would stop a second member of their set.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: emberkeep-quorum
spec:
  # The validation runs once for each pod that the binding selects.
  paramKind: { apiVersion: v1, kind: Pod }
  matchConstraints:
    objectSelector:
      matchLabels: { app.kubernetes.io/name: emberkeep-set }
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods] }
  matchConditions:
    # An operator may delete any pod.
    - name: by-the-controller
      expression: >-
        request.userInfo.username in ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
  variables:
    - name: sets
      expression: "[dyn(oldObject), dyn(params)].map(pod, int(pod.metadata.labels['apps.kubernetes.io/pod-index']) / 3)"
    - name: ready
      expression: >-
        [dyn(oldObject), dyn(params)].map(pod, !has(pod.metadata.deletionTimestamp) && has(pod.status.conditions) &&
        pod.status.conditions.exists(each, each.type == 'Ready' && each.status == 'True'))
  validations:
    - expression: variables.sets[0] != variables.sets[1] || !variables.ready[0] || variables.ready[1]
      messageExpression: "'waiting until ' + params.metadata.name + ' is ready, because the set would lose its quorum'"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: emberkeep-quorum
spec:
  policyName: emberkeep-quorum
  validationActions: [Deny]
  paramRef:
    selector:
      matchLabels: { app.kubernetes.io/name: emberkeep-set }
      matchExpressions: [{ key: apps.kubernetes.io/pod-index, operator: Exists }]
    parameterNotFoundAction: Allow
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: emberkeep-whole-sets
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [emberkeep-set]
  variables:
    - { name: before, expression: "oldObject == null ? 0 : oldObject.spec.?replicas.orValue(0)" }
    - { name: after, expression: "object.spec.?replicas.orValue(0)" }
  validations:
    # Within its tolerance, an autoscaler adopts the number of existing pods, such as 11 of 12 at a quota, and would stay there.
    - expression: variables.after % 3 == 0 || variables.after == variables.before
      message: the number of pods must be a multiple of 3, because each 3 pods are a replica set
    # The scheduler spreads all pods over the zones, and knows no sets. Zonal volumes make its choice permanent.
    # A stopped or recreated StatefulSet must be able to return at its full size.
    - expression: variables.after <= variables.before + 3 || variables.before == 0
      message: add 3 pods at a time and wait until they run, or a set may get its majority in one zone
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: emberkeep-whole-sets
spec:
  policyName: emberkeep-whole-sets
  validationActions: [Deny]
