# Lets KEDA run as many pods of replica-set.yaml as the cluster asks for. docs/scaling.md has the steps.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: emberkeep-set
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: StatefulSet
    name: emberkeep-set
  # Three times the range of --autoscale 1..4. A lower maximum would stop pods that own slots.
  minReplicaCount: 3
  maxReplicaCount: 12
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        # guards.yaml allows one new set at a time, so that each is spread over the zones.
        scaleUp:
          policies: [{ type: Pods, value: 3, periodSeconds: 300 }]
  # There is no `fallback`: without the metric, the number of pods must stay as it is.
  triggers:
    - type: prometheus
      # One pod for each unit of the metric.
      metricType: AverageValue
      metadata:
        serverAddress: http://prometheus-operated.monitoring.svc:9090
        query: max(emberkeep_cluster_wanted_nodes{namespace="default", pod=~"emberkeep-set-[0-9]+"})
        threshold: "1"
        ignoreNullValues: "false"
