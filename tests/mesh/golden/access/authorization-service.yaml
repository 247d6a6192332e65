{Kind: service-defaults, Name: web, Protocol: http}
---
Kind: workload-policy
Name: ask
Selector: {Services: [web]}
Authorization:
  Action: custom
  Extension: {Name: builtin/ext-authz, Arguments: {Config: {GrpcService: {Target: {URI: "127.0.0.1:9191"}}}}}
  Rules: [{Conditions: [{Key: request.path, Values: ["/admin*"]}]}]
