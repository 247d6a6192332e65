{Kind: jwt-provider, Name: id, Issuer: "https://id", JSONWebKeySet: {Local: {Filename: /keys.json}}}
---
{Kind: service-defaults, Name: web, Protocol: http}
---
{Kind: service-defaults, Name: api, Protocol: http}
---
{Kind: service-intentions, Name: web, JWT: {Providers: [{Name: id}]}, Sources: [{Name: client, Action: allow}]}
---
{Kind: service-intentions, Name: db, JWT: {Providers: [{Name: id}]}, Sources: [{Name: client, Action: allow}]}
---
Kind: service-intentions
Name: api
Sources:
- Name: client
  Permissions:
  - {Action: allow, HTTP: {PathPrefix: /admin}, JWT: {Providers: [{Name: id, VerifyClaims: [{Path: [role], Value: admin}]}]}}
  - {Action: deny, HTTP: {PathPrefix: /admin}}
