apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: script}
spec:
  selector: {matchLabels: {app: web}}
  lua: {inlineCode: "function envoy_on_request(request) end"}
