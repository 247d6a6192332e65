package clients

import (
	"os"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api/v2"
)

// needRights skips a test unless the agent has access control, and the environment its management token.
func needRights(t *testing.T) *api.Client {
	t.Helper()
	if os.Getenv("CONSUL_HTTP_TOKEN") == "" {
		t.Skip("CONSUL_HTTP_TOKEN is not set")
	}
	return connect(t)
}

// as makes a client that brings another token.
func as(t *testing.T, token string) *api.Client {
	t.Helper()
	config := api.DefaultConfig()
	config.Token = token
	client, err := api.NewClient(config)
	must(t, err)
	return client
}

func TestTemplatedPolicies(t *testing.T) {
	acl := needRights(t).ACL()
	templates, _, err := acl.TemplatedPolicyList(nil)
	must(t, err)
	check(t, templates[api.ACLTemplatedPolicyServiceName].Schema != "", "listed %+v", templates)
	dns, _, err := acl.TemplatedPolicyReadByName(api.ACLTemplatedPolicyDNSName, nil)
	must(t, err)
	check(t, dns != nil && strings.Contains(dns.Template, "query_prefix"), "read %+v", dns)
	none, _, err := acl.TemplatedPolicyReadByName("builtin/none", nil)
	check(t, err == nil && none == nil, "read %+v, %v", none, err)

	wanted := &api.ACLTemplatedPolicy{
		TemplateName:      api.ACLTemplatedPolicyServiceName,
		TemplateVariables: &api.ACLTemplatedPolicyVariables{Name: "web"},
	}
	preview, _, err := acl.TemplatedPolicyPreview(wanted, nil)
	must(t, err)
	check(t, strings.Contains(preview.Rules, `service "web"`), "preview %+v", preview)
	_, _, err = acl.TemplatedPolicyPreview(&api.ACLTemplatedPolicy{TemplateName: api.ACLTemplatedPolicyDNSName}, nil)
	must(t, err)

	token, _, err := acl.TokenCreate(&api.ACLToken{TemplatedPolicies: []*api.ACLTemplatedPolicy{wanted}}, nil)
	must(t, err)
	agent := as(t, token.SecretID).Agent()
	must(t, agent.ServiceRegister(&api.AgentServiceRegistration{Name: "web"}))
	err = agent.ServiceRegister(&api.AgentServiceRegistration{Name: "db"})
	check(t, err != nil && strings.Contains(err.Error(), "Permission denied"), "registered another service: %v", err)

	// What a client has read it may write again.
	read, _, err := acl.TokenRead(token.AccessorID, nil)
	must(t, err)
	read.Description = "changed"
	changed, _, err := acl.TokenUpdate(read, nil)
	must(t, err)
	check(t, len(changed.TemplatedPolicies) == 1 && changed.TemplatedPolicies[0].TemplateVariables.Name == "web",
		"changed %+v", changed)
	role, _, err := acl.RoleCreate(&api.ACLRole{Name: "templated", TemplatedPolicies: changed.TemplatedPolicies}, nil)
	must(t, err)
	check(t, len(role.TemplatedPolicies) == 1, "role %+v", role)
}
