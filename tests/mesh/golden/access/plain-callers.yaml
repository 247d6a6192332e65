{Kind: service-defaults, Name: web, Protocol: http, EnvoyExtensions: [{Name: lictor/plain-callers}]}
---
{Kind: service-intentions, Name: web, Sources: [{Name: plain.callers, Permissions: [{Action: deny, HTTP: {Methods: [POST]}}]}]}
---
{Kind: service-intentions, Name: db, Sources: [{Name: "*", Action: deny}]}
---
Kind: workload-policy
Name: permissive
Selector: {Services: [web, db]}
MutualTLS: {Mode: permissive}
Authorization: {Action: deny, Rules: [{Conditions: [{Key: source.ip, Values: [192.0.2.0/24]}]}]}
