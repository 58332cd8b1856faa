package faults

import (
	"slices"
	"sync"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// Known provides the faults in the active settings of a site. It caches them, because finding them is expensive.
// It is safe for concurrent use.
type Known struct {
	Config *config.Config
	// Catalog returns the current catalog of the site's group.
	Catalog func() *catalog.Snapshot

	// mu guards the fields below.
	mu           sync.Mutex
	configFaults []string // see SetConfig
	policies     *Policies

	// access is the access table in which accessFaults were found.
	access       *catalogv1.Access
	accessFaults []string

	// plans are the plans in which planFaults were found.
	plans      []*catalogv1.StoredPlan
	planFaults []string
}

// SetConfig sets the faults of the configuration file that the agent has read last, and now runs with.
func (k *Known) SetConfig(found []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.configFaults = found
}

// Policies returns the current policies with their faults.
func (k *Known) Policies() *Policies {
	k.mu.Lock()
	defer k.mu.Unlock()
	if list := k.Catalog().Policies(); !k.policies.IsFor(list) {
		k.policies = OfPolicies(list)
	}
	return k.policies
}

// All returns the faults of this site's configuration. At headquarters, it also returns the faults of the
// policies, the access table and the plans in the catalog.
func (k *Known) All() (out []Fault) {
	// k.Policies locks k.mu itself, so it must be called before the lock below is taken.
	if k.Config.Headquarters() {
		out = appendFaults(out, "policies",
			"correct the file, and run fanoutctl apply -f FILE; until then pushes and promotions that the "+
				"policy was meant to stop have to wait", k.Policies().Faults())
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	if k.Config.Headquarters() {
		k.refreshLocked(k.Catalog())
		out = appendFaults(out, "access", "correct the file, and run fanoutctl apply -f FILE", k.accessFaults)
		out = appendFaults(out, "plans",
			"correct the file, and run fanoutctl apply -f FILE; until then promotions with it are refused", k.planFaults)
	}
	return appendFaults(out, "configuration",
		"correct the file, check it with fanoutd --check, and restart the agent", k.configFaults)
}

// refreshLocked searches the access table and the plans for faults again, if they have changed. The catalog
// replaces both instead of modifying them, so it is enough to compare pointers. The caller must hold k.mu.
func (k *Known) refreshLocked(snap *catalog.Snapshot) {
	if table := snap.Access(); table != k.access {
		k.access = table
		k.accessFaults = Patterns(table, k.Config.Group)
		if k.Config.TLS.Enabled() { // Without TLS there are no users, so no roles are missing.
			k.accessFaults = append(k.accessFaults, GrantsOnly(table)...)
		}
	}

	if plans := snap.Plans(); !slices.Equal(plans, k.plans) {
		k.plans = plans
		k.planFaults = Plans(plans)
	}
}

// appendFaults appends a Fault for each of the first few texts, which are about one kind of file and have the same
// fix.
func appendFaults(list []Fault, fileKind, fix string, texts []string) []Fault {
	for _, text := range First(texts, maxListedFaults) {
		list = append(list, Fault{FileKind: fileKind, Text: text, Fix: fix})
	}
	return list
}
