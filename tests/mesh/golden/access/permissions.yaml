{Kind: proxy-defaults, Name: global, Config: {protocol: http}}
---
Kind: service-intentions
Name: web
Sources:
- Name: client
  Permissions:
  - {Action: allow, HTTP: {PathExact: /admin/status}}
  - {Action: deny, HTTP: {PathPrefix: /ADMIN, Methods: [POST, PUT]}}
---
Kind: service-intentions
Name: db
Sources:
- {Name: "*", Permissions: [{Action: allow, HTTP: {Methods: [GET], Header: [{Name: x-test, Present: true, Invert: true}]}}]}
---
{Kind: workload-policy, Name: closed, Selector: {Services: [db]}, DefaultAction: deny}
