package agenttest

import "github.com/fanout-io/fanout/pkg/config"

// City returns the configuration of a site in a city, for tests that start no agent.
func City() *config.Config {
	return &config.Config{
		Site: "sz-a", Group: "hq/gd/sz", DataDir: "/var/lib/fanoutd", Fabric: config.Fabric{Parents: []string{"gd-a:7400"}},
		Registry: config.Registry{Type: "oci", URL: "https://registry.sz", Username: "fanout", Data: "/data"},
	}
}
