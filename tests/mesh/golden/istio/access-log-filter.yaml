apiVersion: install.istio.io/v1alpha1
kind: IstioOperator
metadata: {name: mesh}
spec:
  meshConfig:
    defaultProviders:
      tracing: [traces]
    extensionProviders:
    - name: logs
      envoyOtelAls:
        service: ops/collector.ops.svc
        port: 4317
        logFormat:
          labels: {a: '%DURATION%'}
    - name: traces
      opentelemetry:
        service: collector.ops.svc
        port: 4318
        http: {path: /v1/traces}
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: it, namespace: istio-system}
spec:
  accessLogging:
  - filter: {expression: a b}
