apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs:
  - {group: '', kind: Service, name: web}
  rules:
  - matches:
    - path: {value: /old}
    filters:
    - type: RequestRedirect
      requestRedirect:
        path: {type: ReplacePrefixMatch, replacePrefixMatch: /new}
    - type: ResponseHeaderModifier
      responseHeaderModifier:
        set:
        - {name: x, value: '%ENVIRONMENT(TOKEN)%'}
  - matches:
    - path: {type: RegularExpression, value: /x.*}
    filters:
    - type: URLRewrite
      urlRewrite:
        hostname: a.b
        path: {type: ReplaceFullPath, replaceFullPath: /y}
    - type: RequestMirror
      requestMirror:
        backendRef: {name: copy}
        percent: 5
    backendRefs:
    - {name: web}
