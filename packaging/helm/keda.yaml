# Runs one pod of the Deployment order-worker for every 100 unacknowledged messages in the queue orders.
# Prometheus scrapes every broker, so the sum is right in each mode of the chart.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: order-worker
spec:
  scaleTargetRef:
    name: order-worker
  minReplicaCount: 0
  maxReplicaCount: 20
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus-operated.monitoring.svc:9090
        query: sum(packhorse_queue_detail_depth{queue="orders"})
        threshold: "100"
