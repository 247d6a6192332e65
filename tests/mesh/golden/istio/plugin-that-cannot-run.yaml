metadata: {name: filter, namespace: shop, creationTimestamp: '000000003'}
kind: WasmPlugin
apiVersion: extensions.istio.io/v1
spec:
  url: ftp://a.example/b
  match:
  - {mode: SERVER}
