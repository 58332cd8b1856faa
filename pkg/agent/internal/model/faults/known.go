package faults

import (
	"slices"
	"sync"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// Known has the faults of a site. It caches them, since finding them is costly. It is safe for concurrent use.
type Known struct {
	Config  *config.Config
	Catalog func() *catalog.Snapshot

	mu       sync.Mutex
	config   []string // of the file that was read last
	policies *Policies
	access   *catalogv1.Access
	ofAccess []string
	plans    []*catalogv1.StoredPlan
	ofPlans  []string
}

// SetConfig sets the faults of the configuration that the agent now runs with.
func (k *Known) SetConfig(found []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.config = found
}

// Policies returns the faults of the current policies.
func (k *Known) Policies() *Policies {
	k.mu.Lock()
	defer k.mu.Unlock()
	if list := k.Catalog().Policies(); !k.policies.Are(list) {
		k.policies = OfPolicies(list)
	}
	return k.policies
}

// All returns the faults of this site's configuration and, at headquarters, of what the catalog stores.
func (k *Known) All() (out []Fault) {
	add := func(of, fix string, texts []string) {
		for _, text := range First(texts, 20) {
			out = append(out, Fault{Of: of, Text: text, Fix: fix})
		}
	}
	if k.Config.Headquarters() {
		add("policies", "correct the file, and run fanoutctl apply -f FILE; until then pushes and promotions that the "+
			"policy was meant to stop have to wait", k.Policies().Faults())
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.Config.Headquarters() {
		snap := k.Catalog()
		if table := snap.Access(); table != k.access {
			k.access = table
			k.ofAccess = Patterns(table, k.Config.Group)
			if k.Config.TLS.Enabled() { // without TLS there are no users
				k.ofAccess = append(k.ofAccess, GrantsOnly(table)...)
			}
		}
		if plans := snap.Plans(); !slices.Equal(plans, k.plans) {
			k.plans = plans
			k.ofPlans = Plans(plans)
		}
		add("access", "correct the file, and run fanoutctl apply -f FILE", k.ofAccess)
		add("plans", "correct the file, and run fanoutctl apply -f FILE; until then promotions with it are refused", k.ofPlans)
	}
	add("configuration", "correct the file, check it with fanoutd --check, and restart the agent", k.config)
	return out
}
