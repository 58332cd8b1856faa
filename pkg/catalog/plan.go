package catalog

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A plan describes the waves in which a rollout reaches the groups. Headquarters stores plan files by name. Their size
// and number are limited, since all of them are in the header of a snapshot.
const (
	// MaxPlan is the maximum size of a stored plan, in bytes.
	MaxPlan = 64 << 10
	// MaxPlans is the maximum number of stored plans.
	MaxPlans = 256
	// maxPlanBytes is the maximum size of all stored plans together.
	maxPlanBytes = 2 << 20
)

// setPlan stores a plan file, or deletes the plan if the file is empty. The machine does not parse the file.
// Its content is checked elsewhere, both before it is stored and when it is used.
func (m *Machine) setPlan(set *catalogv1.SetPlan, actor string) *Refusal {
	switch {
	case m.level < feature.Plans:
		return refuse(ErrUnknown, "a member of this group is too old to keep plans: upgrade its agent")
	case !m.isHeadquarters:
		return refuse(ErrNotHeadquarters, "plans are kept at headquarters only")
	}

	// Snapshots share m.plans, so each change below replaces it with a copy.
	i, found := slices.BinarySearchFunc(m.plans, set.GetName(), comparePlan)
	if len(set.GetFile()) == 0 {
		if !found {
			return refuse(ErrUnchanged, "there is no plan %s", quote(set.GetName()))
		}
		m.plans = slices.Delete(slices.Clone(m.plans), i, i+1)
		return nil
	}
	if found && bytes.Equal(m.plans[i].File, set.File) {
		return refuse(ErrUnchanged, "this plan is stored already")
	}

	next := &catalogv1.StoredPlan{Name: set.Name, File: bytes.Clone(set.File), By: actor, At: m.now()}
	plans := slices.Clone(m.plans)
	if found {
		plans[i] = next
	} else {
		plans = slices.Insert(plans, i, next)
	}
	if err := validatePlans(plans); err != nil {
		return err
	}
	m.plans = plans
	return nil
}

func comparePlan(p *catalogv1.StoredPlan, name string) int { return cmp.Compare(p.GetName(), name) }

// validatePlans checks the whole list of plans, which must be sorted by name.
func validatePlans(plans []*catalogv1.StoredPlan) *Refusal {
	size := 0
	for i, p := range plans {
		switch {
		case p.GetName() == "",
			i > 0 && p.Name <= plans[i-1].Name:
			return refuse(ErrInvalid, "plan %s has no name, or is out of order", quote(p.GetName()))
		case len(p.File) == 0 || len(p.File) > MaxPlan:
			return refuse(ErrInvalid, "plan %s has %d bytes, and 1 to %d are stored", quote(p.Name), len(p.File), MaxPlan)
		}
		if err := validateText(p.Name, p.By); err != nil {
			return err
		}
		if err := validateTime("plan "+quote(p.Name), p.At); err != nil {
			return err
		}
		size += len(p.File)
	}

	if len(plans) > MaxPlans || size > maxPlanBytes {
		return refuse(ErrInvalid, "%d plans with %d bytes, at most %d with %d are stored: delete some", len(plans), size,
			MaxPlans, maxPlanBytes)
	}
	return nil
}

// Plans returns the stored plans, sorted by name.
func (s *Snapshot) Plans() []*catalogv1.StoredPlan { return s.plans }

// Plan returns the stored plan with a name, or nil if there is none.
func (s *Snapshot) Plan(name string) *catalogv1.StoredPlan {
	if i, found := slices.BinarySearchFunc(s.plans, name, comparePlan); found {
		return s.plans[i]
	}
	return nil
}
