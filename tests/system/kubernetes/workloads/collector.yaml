# It prints what it receives, at a port whose number suggests HTTP.
apiVersion: v1
kind: Service
metadata: {name: collector}
spec: {selector: {app: collector}, ports: [{port: 8081}]}
---
apiVersion: v1
kind: Pod
metadata: {name: collector, labels: {app: collector}}
spec:
  terminationGracePeriodSeconds: 1
  securityContext: {runAsUser: 65534, runAsGroup: 65534}
  containers:
  - name: app
    image: python:3.11
    command:
    - python3
    - -c
    - |
      import socket
      server = socket.create_server(("", 8081), backlog=1000)
      while True:
          with server.accept()[0] as connection, connection.makefile() as stream:
              print(stream.read().strip(), flush=True)
    resources: {requests: {cpu: 10m}, limits: {cpu: 1}}
