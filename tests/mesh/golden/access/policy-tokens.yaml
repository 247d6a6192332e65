{Kind: jwt-provider, Name: id, Issuer: "https://id", JSONWebKeySet: {Local: {Filename: /keys.json}}}
---
{Kind: jwt-provider, Name: partner, Issuer: "https://partner", JSONWebKeySet: {Local: {Filename: /partner.json}}}
---
{Kind: service-defaults, Name: web, Protocol: http}
---
Kind: workload-policy
Name: users
Selector: {Services: [web]}
JWTProviders: [id, partner]
Authorization:
  Action: allow
  Rules:
  - Conditions: [{Key: request.auth.principal, Values: ["https://id/*"]}]
  - Conditions: [{Key: request.path, Values: [/]}]
