# Equal names in two namespaces. Each object carries its namespace and the stage, and a data source reads that back.
terraform {
  required_providers { consul = { source = "hashicorp/consul" } }
}
provider "consul" {}
variable "stage" {}

resource "consul_namespace" "team" {
  for_each    = toset(["prod", "staging"])
  name        = each.key
  description = "${each.key} ${var.stage}"
  meta        = { stage = var.stage }
  lifecycle { ignore_changes = [policy_defaults, role_defaults] }
}
locals {
  labels = { for name, namespace in consul_namespace.team : name => namespace.description }
}

resource "consul_acl_policy" "discover" {
  name  = "discover"
  rules = <<-RULES
    namespace_prefix "" {
      service_prefix "" { policy = "read" }
    }
  RULES
  # A policy with such a block stands against enabling namespaces.
  depends_on = [consul_namespace.team]
}
resource "consul_acl_role" "guest" { name = "guest" }
resource "consul_namespace_policy_attachment" "discover" {
  for_each  = toset(["default", "prod"])
  namespace = each.key
  policy    = consul_acl_policy.discover.name
}
resource "consul_namespace_role_attachment" "guest" {
  for_each  = local.labels
  namespace = each.key
  role      = consul_acl_role.guest.name
  # An attachment reads and rewrites the whole namespace.
  depends_on = [consul_namespace_policy_attachment.discover]
}

resource "consul_keys" "app" {
  for_each  = local.labels
  namespace = each.key
  key {
    path   = "app/label"
    value  = each.value
    delete = true
  }
}
resource "consul_key_prefix" "flags" {
  for_each    = local.labels
  namespace   = each.key
  path_prefix = "flags/"
  subkeys     = { label = each.value, (var.stage) = "on" }
}
resource "consul_node" "outside" {
  name    = "outside"
  address = "192.0.2.9"
}
resource "consul_service" "db" {
  for_each  = local.labels
  namespace = each.key
  name      = "db"
  node      = consul_node.outside.name
  port      = 5432
  meta      = { label = each.value }
  check {
    check_id = "service:db"
    name     = "db"
    status   = "passing"
    http     = "http://192.0.2.9/"
    interval = "10s"
    timeout  = "1s"
  }
}

resource "consul_config_entry" "web" {
  for_each  = local.labels
  namespace = each.key
  kind      = "service-defaults"
  name      = "web"
  config_json = jsonencode({
    Protocol = "http", Meta = { label = each.value }, Expose = {}, MeshGateway = {}, TransparentProxy = {}
  })
}
resource "consul_config_entry" "regions" {
  kind        = "sameness-group"
  name        = "regions"
  config_json = jsonencode({ Members = [{ Partition = "default" }, { Peer = "east" }] })
  depends_on  = [consul_namespace.team]
}
resource "consul_config_entry_service_resolver" "web" {
  namespace       = consul_config_entry.web["prod"].namespace
  name            = "web"
  connect_timeout = "3s"
  request_timeout = "10s"
  failover {
    subset_name    = "*"
    sameness_group = consul_config_entry.regions.name
  }
}
resource "consul_config_entry_service_router" "web" {
  namespace = consul_config_entry.web["staging"].namespace
  name      = "web"
  routes {
    match {
      http { path_prefix = "/live" }
    }
    destination {
      namespace = consul_config_entry.web["prod"].namespace
      service   = "web"
    }
  }
}
resource "consul_config_entry_service_intentions" "web" {
  for_each  = local.labels
  namespace = each.key
  name      = "web"
  sources {
    namespace  = consul_namespace.team["staging"].name
    partition  = "default"
    name       = "api"
    type       = "consul"
    precedence = 9
    action     = "allow"
  }
}
resource "consul_intention" "db" {
  source_namespace      = consul_namespace.team["staging"].name
  source_name           = "web"
  destination_namespace = consul_namespace.team["prod"].name
  destination_name      = "db"
  action                = var.stage == "first" ? "allow" : "deny"
}

resource "consul_acl_policy" "read" {
  for_each    = local.labels
  namespace   = each.key
  name        = "read"
  description = each.value
  rules       = "key_prefix \"\" { policy = \"read\" }"
}
resource "consul_acl_role" "shop" {
  for_each    = local.labels
  namespace   = each.key
  name        = "shop"
  description = each.value
  policies    = [consul_acl_policy.read[each.key].id]
  service_identities { service_name = "shop" }
}
resource "consul_acl_token" "shop" {
  for_each    = local.labels
  namespace   = each.key
  description = each.value
  policies    = ["namespace-management"]
  roles       = [consul_acl_role.shop[each.key].name]
}
locals {
  jwt = jsonencode({ JWTValidationPubKeys = [file("key.pem")], ClaimMappings = { team = "team" } })
}
resource "consul_acl_auth_method" "jwt" {
  for_each    = local.labels
  namespace   = each.key
  name        = "jwt"
  description = each.value
  type        = "jwt"
  config_json = local.jwt
}
resource "consul_acl_binding_rule" "jwt" {
  for_each    = local.labels
  namespace   = each.key
  auth_method = consul_acl_auth_method.jwt[each.key].name
  description = each.value
  bind_type   = "role"
  bind_name   = "shop"
}
resource "consul_acl_auth_method" "teams" {
  name        = "teams"
  type        = "jwt"
  config_json = local.jwt
  namespace_rule {
    selector       = "value.team != \"\""
    bind_namespace = "$${value.team}"
  }
  depends_on = [consul_namespace.team]
}

data "consul_keys" "app" {
  for_each  = consul_keys.app
  namespace = each.key
  key {
    name = "label"
    path = "app/label"
  }
  depends_on = [consul_keys.app]
}
data "consul_key_prefix" "flags" {
  for_each    = local.labels
  namespace   = each.key
  path_prefix = "flags/"
  depends_on  = [consul_key_prefix.flags]
}
data "consul_service" "db" {
  for_each = local.labels
  name     = "db"
  query_options { namespace = each.key }
  depends_on = [consul_service.db]
}
data "consul_services" "all" {
  for_each = local.labels
  query_options { namespace = each.key }
  depends_on = [consul_service.db]
}
data "consul_config_entry" "web" {
  for_each   = local.labels
  namespace  = each.key
  kind       = "service-defaults"
  name       = "web"
  depends_on = [consul_config_entry.web]
}
data "consul_acl_policy" "read" {
  for_each   = local.labels
  namespace  = each.key
  name       = "read"
  depends_on = [consul_acl_policy.read]
}
data "consul_acl_role" "shop" {
  for_each   = local.labels
  namespace  = each.key
  name       = "shop"
  depends_on = [consul_acl_role.shop]
}
data "consul_acl_token" "shop" {
  for_each    = local.labels
  namespace   = each.key
  accessor_id = consul_acl_token.shop[each.key].id
  depends_on  = [consul_acl_token.shop]
}
data "consul_acl_auth_method" "jwt" {
  for_each   = local.labels
  namespace  = each.key
  name       = "jwt"
  depends_on = [consul_acl_auth_method.jwt]
}
output "key" { value = { for name, found in data.consul_keys.app : name => found.var.label } }
output "prefix" { value = { for name, found in data.consul_key_prefix.flags : name => found.subkeys.label } }
output "service" { value = { for name, found in data.consul_service.db : name => one(found.service).meta.label } }
output "services" { value = { for name, found in data.consul_services.all : name => found.names } }
output "entry" {
  value = { for name, found in data.consul_config_entry.web : name => jsondecode(found.config_json).Meta.label }
}
output "policy" { value = { for name, found in data.consul_acl_policy.read : name => found.description } }
output "role" { value = { for name, found in data.consul_acl_role.shop : name => found.description } }
output "token" { value = { for name, found in data.consul_acl_token.shop : name => found.description } }
output "method" { value = { for name, found in data.consul_acl_auth_method.jwt : name => found.description } }
