{Kind: service-defaults, Name: web, Protocol: http}
---
{Kind: service-intentions, Name: web, Sources: [{Name: client, Action: deny, Audit: true}]}
---
{Kind: service-intentions, Name: db, Sources: [{Name: "*", Action: deny, Audit: true}]}
---
Kind: workload-policy
Name: planned
Selector: {Services: [web, db]}
Authorization: {Action: allow, DryRun: true, Rules: [{Conditions: [{Key: source.service, Values: [default/shop]}]}]}
