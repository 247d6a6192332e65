# A Pod whose manifest says nothing about its port 7000.
apiVersion: v1
kind: Pod
metadata: {name: <name>, labels: {app: <name>}}
spec:
  terminationGracePeriodSeconds: 1
  securityContext: {runAsUser: 65534, runAsGroup: 65534}
  containers:
  - name: app
    image: python:3.11
    command: [python3, /app/app.py, "http://:7000"]
    resources: {requests: {cpu: 10m}, limits: {cpu: 1}}
    volumeMounts: [{name: app, mountPath: /app}]
  volumes: [{name: app, configMap: {name: app}}]
