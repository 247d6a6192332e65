terraform {
  required_providers { consul = { source = "hashicorp/consul" } }
}
provider "consul" {}

resource "consul_keys" "app" {
  key {
    path   = "app/limit"
    value  = "10"
    delete = true
  }
}
resource "consul_key_prefix" "flags" {
  path_prefix = "flags/"
  subkeys     = { a = "on", b = "off" }
}
resource "consul_node" "outside" {
  name    = "outside"
  address = "192.0.2.9"
}
resource "consul_service" "db" {
  name = "db"
  node = consul_node.outside.name
  port = 5432
  tags = ["primary"]
  meta = { team = "green" }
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
  kind        = "service-defaults"
  name        = "web"
  config_json = jsonencode({ Protocol = "http", Expose = {}, MeshGateway = {}, TransparentProxy = {} })
}
resource "consul_config_entry_service_intentions" "web" {
  name = consul_config_entry.web.name
  sources {
    name       = "api"
    type       = "consul"
    precedence = 9
    permissions {
      action = "allow"
      http {
        path_exact = "/v1"
        methods    = ["GET"]
      }
    }
  }
}
resource "consul_config_entry_service_resolver" "web" {
  name            = consul_config_entry.web.name
  connect_timeout = "3s"
  request_timeout = "10s"
}
resource "consul_prepared_query" "db" {
  name         = "db"
  service      = "db"
  only_passing = true
  failover { nearest_n = 1 }
}
resource "consul_acl_policy" "read" {
  name  = "read"
  rules = "key_prefix \"\" { policy = \"read\" }"
}
resource "consul_acl_role" "shop" {
  name     = "shop"
  policies = [consul_acl_policy.read.id]
  service_identities { service_name = "shop" }
  templated_policies {
    template_name = "builtin/service"
    template_variables { name = "shop" }
  }
}
resource "consul_acl_token" "shop" {
  description = "shop"
  roles       = [consul_acl_role.shop.name]
  templated_policies {
    template_name = "builtin/dns"
  }
}
resource "consul_acl_auth_method" "jwt" {
  name = "jwt"
  type = "jwt"
  config_json = jsonencode({
    JWTValidationPubKeys = [file("key.pem")]
    BoundAudiences       = ["consul"]
    ClaimMappings        = { name = "name" }
  })
}
resource "consul_acl_binding_rule" "jwt" {
  auth_method = consul_acl_auth_method.jwt.name
  bind_type   = "templated-policy"
  bind_name   = "builtin/service"
  bind_vars { name = "$${value.name}" }
  selector = "value.name != \"\""
}
resource "consul_autopilot_config" "all" {
  cleanup_dead_servers      = false
  last_contact_threshold    = "1s"
  max_trailing_logs         = 500
  server_stabilization_time = "10s"
}
data "consul_nodes" "all" {}
data "consul_services" "all" { depends_on = [consul_service.db] }
data "consul_service_health" "db" {
  name    = consul_service.db.name
  passing = true
}
data "consul_datacenters" "all" {}
output "db" { value = data.consul_service_health.db.results[0].service[0].port }
output "datacenters" { value = data.consul_datacenters.all.datacenters }
output "services" { value = sort(data.consul_services.all.names) }
