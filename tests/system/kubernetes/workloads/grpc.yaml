# A gRPC server without a proxy, as another user than its sidecar.
apiVersion: v1
kind: ServiceAccount
metadata: {name: <name>}
---
apiVersion: v1
kind: Service
metadata: {name: <name>}
spec: {selector: {app: <name>}, ports: [{name: grpc, port: 7070, targetPort: 9000}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: <name>}
spec:
  selector: {matchLabels: {app: <name>}}
  strategy: {rollingUpdate: {maxUnavailable: 0}}
  template:
    metadata:
      labels: {app: <name>}
      annotations: {inject.istio.io/templates: grpc-agent}
    spec:
      serviceAccountName: <name>
      securityContext: {runAsUser: 4711, runAsGroup: 4711}
      containers:
      - name: app
        image: python:3.11
        command: [bash, -c, "trap exit TERM; sleep infinity | python3 /app/program.py <name> 0.0.0.0:9000 & wait"]
        securityContext: {readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        readinessProbe: {tcpSocket: {port: 9000}, periodSeconds: 2, successThreshold: 3}
        lifecycle: {preStop: {sleep: {seconds: 10}}}
        volumeMounts: [{name: app, mountPath: /app}]
      volumes: [{name: app, configMap: {name: program}}]
