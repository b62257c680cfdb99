# A replica set of three Emberkeep nodes, each with its data on a persistent volume. One of them may fail.
#
# First create the key that clients have to show, and the key that the nodes show each other. They are not in this file, so that
# they do not end up in a repository:
#
#   kubectl create secret generic emberkeep-set \
#     --from-literal=admin-key="$(openssl rand -hex 32)" --from-literal=peer-key="$(openssl rand -hex 32)"
#   kubectl apply -f guards.yaml -f replica-set.yaml
#
# deploy/README.md covers Redis clients, updates, lost volumes and TLS.

# For clients: any node takes any HTTP request, and connects a Redis client to the primary.
apiVersion: v1
kind: Service
metadata:
  name: emberkeep-set
  labels: &labels
    app.kubernetes.io/name: emberkeep-set
spec:
  selector: *labels
  ports:
    - { name: http, port: 8080, targetPort: http }
    # Remove this port with autoscale.yaml: several sets need clients of Redis Cluster.
    - { name: redis, port: 6379, targetPort: primary }
---
# Gives each pod a DNS name that outlives its IP address, for the other nodes and for clients of Sentinel or Redis Cluster.
apiVersion: v1
kind: Service
metadata:
  name: emberkeep-nodes
  labels: &labels
    app.kubernetes.io/name: emberkeep-set
spec:
  clusterIP: None
  # A node becomes ready only after the others have reached it.
  publishNotReadyAddresses: true
  selector: *labels
  ports:
    - { name: http, port: 8080, targetPort: http }
    - { name: redis, port: 6379, targetPort: redis }
---
# Writes need two of the three nodes.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: emberkeep-set
  labels: &labels
    app.kubernetes.io/name: emberkeep-set
spec:
  maxUnavailable: 1
  selector:
    matchLabels: *labels
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: emberkeep-set
  labels: &labels
    app.kubernetes.io/name: emberkeep-set
spec:
  # Each three pods are a set. Remove this line when autoscale.yaml chooses the number.
  replicas: 3
  serviceName: emberkeep-nodes
  # The nodes of a new set wait for each other, so the first one would never become ready alone.
  podManagementPolicy: Parallel
  # Clients may cache the old address of a restarted node for 30 seconds. An update must not stop the next node until then.
  # Before Kubernetes 1.34, an update of parallel pods ignores this.
  minReadySeconds: 45
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
    spec:
      automountServiceAccountToken: false
      # Kubernetes would set variables that begin with EMBERKEEP_ for the services, and the server reads its settings from there.
      enableServiceLinks: false
      # 5 seconds for preStop, and 5 for clients. The rest is for a slow disk, which has to sync the end of the log.
      terminationGracePeriodSeconds: 60
      # Two nodes on one machine would fail together. Remove `affinity` to try the set on fewer than three machines.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: { matchLabels: *labels }
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: *labels }
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Without this Kubernetes changes the owner of every file at each start.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: emberkeep
          # Build it with the Dockerfile, and push it to a registry that your nodes can reach.
          image: emberkeep:0.3.0
          args:
            - --node-id=$(POD)
            - --advertise=$(SCHEME)://$(POD).$(DOMAIN):8080
            - --advertise-resp=$(POD).$(DOMAIN):6379
            - --primary-port=7379
            - --set-size=3
          env:
            - name: POD
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            # Kubernetes 1.35 copies this label from the machine to the pod. Without it the node has no zone.
            - name: EMBERKEEP_ZONE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }
            # Resolves in every namespace, whatever the domain of the cluster is.
            - { name: DOMAIN, value: emberkeep-nodes.$(NAMESPACE).svc }
            - { name: SCHEME, value: http }
            - name: EMBERKEEP_ADMIN_KEY
              valueFrom:
                secretKeyRef: { name: emberkeep-set, key: admin-key }
            - name: EMBERKEEP_PEER_KEY
              valueFrom:
                secretKeyRef: { name: emberkeep-set, key: peer-key }
            # The secret has this key only during a rotation.
            - name: EMBERKEEP_SECOND_PEER_KEY
              valueFrom:
                secretKeyRef: { name: emberkeep-set, key: second-peer-key, optional: true }
            # For the tools in `kubectl exec`: the image has no shell that could set it.
            - { name: EMBERKEEP_KEY, value: $(EMBERKEEP_ADMIN_KEY) }
            # The data takes up to 60 % of the memory limit below. Scripts, on each thread, and unread replies must fit into the rest.
            - { name: EMBERKEEP_RESP_THREADS, value: "2" }
            - { name: EMBERKEEP_SCRIPT_MEMORY, value: 32MiB }
            - { name: EMBERKEEP_MAX_UNREAD, value: 64MiB }
          ports:
            - { name: http, containerPort: 8080 }
            - { name: redis, containerPort: 6379 }
            - { name: primary, containerPort: 7379 }
          resources:
            requests: { cpu: 500m, memory: 2Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          lifecycle:
            # The service stops sending clients here before the server gets SIGTERM.
            preStop:
              sleep: { seconds: 5 }
          # Not /readyz: a restart does not help a node that waits for the others, or copies their data.
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 5
            timeoutSeconds: 3
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: scratch, mountPath: /tmp }
      volumes:
        # For `export` and `import` in `kubectl exec`.
        - { name: scratch, emptyDir: {} }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            # 2.3 times the data, and up to 1.5 GiB of log.
            storage: 10Gi
