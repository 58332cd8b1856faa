package local

import (
	"errors"
	"slices"
	"sync"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/faults"
	"github.com/fanout-io/fanout/pkg/config"
)

// knownFaults caches faults, since finding them is costly.
type knownFaults struct {
	mu       sync.Mutex
	config   []string // of the file that was read last
	policies *faults.Policies
	access   *catalogv1.Access
	ofAccess []string
	plans    []*catalogv1.StoredPlan
	ofPlans  []string
}

// configFaults returns the faults of a configuration, and of the access file that it names.
func configFaults(cfg *config.Config) []string {
	out := slices.Clone(cfg.Faults)
	table, _ := LoadInitialAccess(cfg) // Check reports the error
	for _, text := range append(faults.Patterns(table, cfg.Group), faults.GrantsOnly(table)...) {
		out = append(out, "access.initial: "+cfg.Access.Initial+": "+text)
	}
	return out
}

// RefuseFaults returns an error if a configuration has faults. An agent still starts with them.
func RefuseFaults(cfg *config.Config) error {
	if found := configFaults(cfg); len(found) > 0 {
		return errors.New(faults.Join(found))
	}
	return nil
}

// NoteFaults records the faults of the configuration that the agent now runs with.
func (s *Site) NoteFaults(cfg *config.Config) {
	found := configFaults(cfg)
	s.faults.mu.Lock()
	defer s.faults.mu.Unlock()
	s.faults.config = found
}

// PolicyFaults returns the faults of the current policies.
func (s *Site) PolicyFaults() *faults.Policies {
	k := &s.faults
	k.mu.Lock()
	defer k.mu.Unlock()
	if list := s.Node.Catalog().Policies(); !k.policies.Are(list) {
		k.policies = faults.OfPolicies(list)
	}
	return k.policies
}

// Faults returns the faults of this site's configuration and, at headquarters, of what the catalog stores.
func (s *Site) Faults() (out []faults.Fault) {
	add := func(of, fix string, texts []string) {
		for _, text := range faults.First(texts, 20) {
			out = append(out, faults.Fault{Of: of, Text: text, Fix: fix})
		}
	}
	if s.Config.Headquarters() {
		add("policies", "apply the corrected file with fanoutctl policy apply; until then pushes and promotions that the "+
			"policy was meant to stop have to wait", s.PolicyFaults().Faults())
	}
	k := &s.faults
	k.mu.Lock()
	defer k.mu.Unlock()
	if s.Config.Headquarters() {
		snap := s.Node.Catalog()
		if table := snap.Access(); table != k.access {
			k.access, k.ofAccess = table, faults.Patterns(table, s.Config.Group)
			if s.Identity != nil { // without TLS there are no users
				k.ofAccess = append(k.ofAccess, faults.GrantsOnly(table)...)
			}
		}
		if plans := snap.Plans(); !slices.Equal(plans, k.plans) {
			k.plans, k.ofPlans = plans, faults.Plans(plans)
		}
		add("access", "apply the corrected file with fanoutctl access apply", k.ofAccess)
		add("plans", "apply the corrected file with fanoutctl plan apply; until then promotions with it are refused", k.ofPlans)
	}
	add("configuration", "correct the file, check it with fanoutd --check, and restart the agent", k.config)
	return out
}
