apiVersion: linkerd.io/v1alpha2
kind: ServiceProfile
metadata: {name: web.default.svc.cluster.local}
spec:
  retryBudget: {retryRatio: 0.1, minRetriesPerSecond: 5}
  routes:
  - name: a
    condition: {method: GET, pathRegex: /a}
    isRetryable: true
    timeout: 1s
    responseClasses:
    - condition:
        status: {min: 502, max: 599}
    - condition:
        status: {min: 429}
      isFailure: true
