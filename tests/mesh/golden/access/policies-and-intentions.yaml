{Kind: proxy-defaults, Name: global, Config: {protocol: http}}
---
{Kind: service-intentions, Name: web, Sources: [{Name: client, Action: allow}]}
---
{Kind: service-intentions, Name: db, Sources: [{Name: "*", Action: deny}]}
---
{Kind: service-defaults, Name: api}
---
{Kind: service-intentions, Name: "*", Sources: [{Name: client, Action: deny}]}
---
Kind: workload-policy
Name: readers
Selector: {Services: [web, db, api]}
Authorization: {Action: allow, Rules: [{Conditions: [{Key: request.method, Values: [GET]}]}]}
---
Kind: workload-policy
Name: no-admin
Selector: {Services: [web]}
Authorization: {Action: deny, Rules: [{Conditions: [{Key: request.path, Values: ["/admin*"]}]}]}
