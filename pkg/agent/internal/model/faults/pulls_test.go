package faults

import (
	"strings"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestPullRules: apply names each site that will not require a login, and why.
func TestPullRules(t *testing.T) {
	doc := &catalogv1.GroupConfig{Name: "cities", Groups: []string{"hq/*"}, Pull: &catalogv1.PullRules{Private: "login"}}
	documents, err := catalog.GroupConfigsChange(&catalogv1.GroupConfigs{Configs: []*catalogv1.GroupConfig{doc}})
	if err != nil {
		t.Fatal(err)
	}
	m := catalog.New()
	access := &catalogv1.Access{Version: 1, GroupConfigs: documents.GetSetGroupConfigs().GetConfigs()}
	m.Apply(&catalogv1.Command{Level: catalog.FeatureLevel, Changes: []*catalogv1.Change{
		{Kind: &catalogv1.Change_SetAccess{SetAccess: &catalogv1.SetAccess{Access: access}}}}})
	got := FabricOf(m.Snapshot(), "hq").PullRules([]*treev1.SiteHealth{
		{Site: "hq-a", Group: "hq", RegistryType: "embedded", Version: "0.4.0"},
		{Site: "old", Group: "hq/a", RegistryType: "embedded", Version: "0.4.0"},
		{Site: "witness", Group: "hq/a", RegistryType: "none", Version: "0.4.0"},
		{Site: "away", Group: "hq/b", RegistryType: "embedded"},
		{Site: "zot", Group: "hq/c", RegistryType: "oci", Version: "0.5.0", Pull: &treev1.PullState{}},
		{Site: "new", Group: "hq/d", RegistryType: "embedded", Version: "0.5.0", Pull: &treev1.PullState{}},
	})
	want := [][2]string{
		{"can't require a login", ": zot"}, {"no pull account", ": new"}, {"too old to require", ": old"},
		{"have not reported", ": away"}, {"has no Harbor", "pull.login"},
	}
	if len(got) != len(want) {
		t.Fatalf("got %q", got)
	}
	for i, w := range want {
		if !strings.Contains(got[i], w[0]) || !strings.HasSuffix(got[i], w[1]) {
			t.Errorf("got %q, want %q", got[i], w)
		}
	}
}

// TestPullAccount_SecondSecret: the advice for a Harbor says that it ends the first secret.
func TestPullAccount_SecondSecret(t *testing.T) {
	account := &catalogv1.PullAccount{Groups: []string{"hq/**"}}
	sites := []*treev1.SiteHealth{{Site: "gd", Group: "hq/gd", RegistryType: "harbor"}}
	for _, want := range []string{"does not follow by itself", "the old one ends"} {
		account.Secrets = append(account.Secrets, &catalogv1.PullSecret{})
		got := FabricOf(catalog.New().Snapshot(), "hq").PullAccount(account, account, sites)
		if !strings.Contains(strings.Join(got, "\n"), want) {
			t.Errorf("with %d secrets: got %q, want %q", len(account.Secrets), got, want)
		}
	}
}
