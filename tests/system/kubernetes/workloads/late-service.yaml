apiVersion: v1
kind: Service
metadata: {name: late}
spec: {selector: {app: <app>}, ports: [{name: <protocol>, port: 7000}]}
