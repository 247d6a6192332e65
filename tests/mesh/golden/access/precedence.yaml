{Kind: service-intentions, Name: web, Sources: [{Name: "*", Action: deny}, {Name: shop, Action: allow}]}
---
{Kind: service-intentions, Name: db, Sources: [{Name: shop, Action: deny}]}
---
{Kind: service-intentions, Name: "*", Sources: [{Name: client, Action: allow}, {Name: "*", Action: deny}]}
