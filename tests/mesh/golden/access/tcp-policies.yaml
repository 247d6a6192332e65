{Kind: service-intentions, Name: db, Sources: [{Name: backup, Action: allow}]}
---
{Kind: service-defaults, Name: cache}
---
{Kind: service-defaults, Name: queue}
---
Kind: workload-policy
Name: callers
Selector: {Services: [db]}
Authorization:
  Action: allow
  Rules:
  - Conditions: [{Key: source.service, Values: [default/client]}, {Key: source.ip, Values: [10.0.0.0/8]}]
  - Conditions: [{Key: request.method, Values: [GET]}]
---
Kind: workload-policy
Name: no-posts
Selector: {Services: [cache]}
Authorization: {Action: deny, Rules: [{Conditions: [{Key: request.method, Values: [POST]}]}]}
---
Kind: workload-policy
Name: other-port
Selector: {Services: [queue]}
Authorization: {Action: allow, Ports: ["9090"]}
---
Kind: workload-policy
Name: fallback
Selector: {Services: [db, queue]}
Authorization: {Action: allow, IsFallback: true, Rules: [{Conditions: [{Key: source.namespace, Values: [shop]}]}]}
