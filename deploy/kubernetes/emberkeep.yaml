# One Emberkeep server with its data on a persistent volume.
#
# First create the key that clients have to show. It is not in this file, so that it does not end up in a repository:
#
#   kubectl create secret generic emberkeep --from-literal=admin-key="$(openssl rand -hex 32)"
#   kubectl apply -f emberkeep.yaml

apiVersion: v1
kind: Service
metadata:
  name: emberkeep
  labels: &labels
    app.kubernetes.io/name: emberkeep
spec:
  selector: *labels
  ports:
    - { name: http, port: 8080, targetPort: http }
    - { name: redis, port: 6379, targetPort: redis }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: emberkeep
  labels: &labels
    app.kubernetes.io/name: emberkeep
spec:
  # One: two servers are two separate caches.
  replicas: 1
  serviceName: emberkeep
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
    spec:
      automountServiceAccountToken: false
      # Kubernetes would set EMBERKEEP_PORT to the address of the service, and the server reads its port from there.
      enableServiceLinks: false
      # Clients get 5 seconds. The rest is for a slow disk, which has to sync the end of the log.
      terminationGracePeriodSeconds: 60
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
          env:
            - name: EMBERKEEP_ADMIN_KEY
              valueFrom:
                secretKeyRef: { name: emberkeep, key: admin-key }
            # The data takes up to 60 % of the memory limit below. Scripts, on each thread, and unread replies must fit into the rest.
            - { name: EMBERKEEP_RESP_THREADS, value: "2" }
            - { name: EMBERKEEP_SCRIPT_MEMORY, value: 32MiB }
            - { name: EMBERKEEP_MAX_UNREAD, value: 64MiB }
          ports:
            - { name: http, containerPort: 8080 }
            - { name: redis, containerPort: 6379 }
          resources:
            requests: { cpu: 500m, memory: 2Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          # Reading the data may take up to an hour before Kubernetes starts the server again.
          startupProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 5
            failureThreshold: 720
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
