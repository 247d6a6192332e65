apiVersion: install.istio.io/v1
kind: IstioOperator
metadata: {name: a, namespace: team}
spec:
  meshConfig:
    defaultConfig:
      gatewayTopology:
        numTrustedProxies: 2
        proxyProtocol: {}
    outboundTrafficPolicy: {mode: REGISTRY_ONLY}
