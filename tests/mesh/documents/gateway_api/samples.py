"""Sample documents of the Gateway API."""

GATEWAY = """
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: infra}
spec:
  gatewayClassName: lictor
  listeners:
  - {name: web, port: 8080, protocol: HTTP, hostname: "*.example.com", allowedRoutes: {namespaces: {from: All}}}
  - {name: own, port: 8081, protocol: HTTP}
---
"""


def route(parent: str, rules: str, kind: str = "HTTPRoute", more: str = "") -> str:
    return f"""
apiVersion: gateway.networking.k8s.io/v1
kind: {kind}
metadata: {{name: web}}
spec:
  parentRefs: [{parent}]
  {more}
  rules: {rules}
"""
