apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: refusal}
spec:
  targetRefs: [{kind: Service, name: late}]
  lua: {inlineCode: "function envoy_on_request(request) request:respond({[':status'] = '418'}, '') end"}
