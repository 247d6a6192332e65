"""Sample VirtualServices and DestinationRules."""

CANARY = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web.default.svc.cluster.local]
  http:
  - route:
    - {destination: {host: web, subset: v1}, weight: 90}
    - {destination: {host: web, subset: v2}, weight: 10}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec:
  host: web
  subsets:
  - {name: v1, labels: {version: v1}}
  - {name: v2, labels: {version: v2}}
"""


def virtual_service(http: str) -> str:
    return (
        "apiVersion: networking.istio.io/v1beta1\nkind: VirtualService\nmetadata: {name: web}\n"
        f"spec: {{hosts: [web], http: {http}}}\n"
    )
