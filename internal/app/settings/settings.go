// Package settings reads, writes and compares the files with which a team keeps a fabric in Git: the settings of its
// groups, and its budgets, policies, plans and roles.
//
// fanoutctl reads the files, and sends their documents to headquarters. There, Merge computes the next settings from
// the stored ones, and RemovedProtections says what they no longer prevent. Both depend only on their arguments, so a
// dry run and a real run agree. fanoutctl calls them itself only if headquarters is too old for that.
package settings

import (
	"crypto/sha256"
	"fmt"

	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
)

// The kinds of documents.
const (
	KindGroup  = "Group"
	KindBudget = "Budget"
	KindPolicy = "Policy"
	KindPlan   = "Plan"
	KindAccess = "Access"
)

// Kinds are in the order in which they are applied. Budgets limit what groups begin to fetch, so they come first. Access
// comes last, since it may take rights from the one who applies it.
var Kinds = []string{KindBudget, KindPolicy, KindPlan, KindGroup, KindAccess}

// Settings are those of some files, or those that headquarters has.
type Settings struct {
	Groups   []*catalogv1.GroupConfig
	Budgets  []*catalogv1.Budget
	Policies []*catalogv1.Policy
	Plans    []Plan
	Access   *catalogv1.Access // may be nil
	// RemovalsAllowed means that a person has approved the tags that Groups remove.
	RemovalsAllowed bool
}

// Plan is a plan as its author wrote it.
type Plan struct {
	Name, File string
	Text       []byte // one YAML document
}

// GetName returns the name, as the methods of the other kinds do.
func (p Plan) GetName() string { return p.Name }

// StoredPlans converts the plans that headquarters keeps.
func StoredPlans(stored []*catalogv1.StoredPlan) (plans []Plan) {
	for _, s := range stored {
		p := Plan{Name: s.GetName(), Text: s.GetFile()}
		if docs, err := splitDocuments(p.Name, p.Text); err == nil && len(docs) == 1 {
			p.Text = docs[0].body()
		}
		plans = append(plans, p)
	}
	return plans
}

// Stored returns the settings in the catalog of headquarters.
func Stored(snap *catalog.Snapshot) Settings {
	return Settings{
		Budgets:         snap.Budgets(),
		Policies:        snap.Policies(),
		Plans:           StoredPlans(snap.Plans()),
		Access:          snap.Access(),
		Groups:          snap.GroupConfigs().GetConfigs(),
		RemovalsAllowed: snap.GroupConfigs().GetAllowRemovals(),
	}
}

// Request returns a request that applies the settings, without options.
func (s Settings) Request() *adminv1.ApplySettingsRequest {
	req := &adminv1.ApplySettingsRequest{Budgets: s.Budgets, Policies: s.Policies, Groups: s.Groups, Access: s.Access}
	for _, p := range s.Plans {
		req.Plans = append(req.Plans, &adminv1.PlanDocument{Name: p.Name, File: p.Text, FileName: p.File})
	}
	return req
}

// givenIn returns the settings of a request.
func givenIn(req *adminv1.ApplySettingsRequest) Settings {
	s := Settings{Budgets: req.GetBudgets(), Policies: req.GetPolicies(), Groups: req.GetGroups(), Access: req.GetAccess()}
	for _, p := range req.GetPlans() {
		s.Plans = append(s.Plans, Plan{Name: p.GetName(), File: p.GetFileName(), Text: p.GetFile()})
	}
	return s
}

// Checksum returns a text that differs for different settings.
func (s Settings) Checksum() string {
	h := sha256.New()
	fmt.Fprintf(h, "%t %q", s.RemovalsAllowed, s.Documents())
	return fmt.Sprintf("%x", h.Sum(nil))
}

// CheckLimits refuses more documents than headquarters stores. It is cheap, unlike the checks that compare documents.
func (s Settings) CheckLimits() error {
	budgets := proto.Size(&catalogv1.SetBudgets{Budgets: s.Budgets})
	groups := proto.Size(&catalogv1.GroupConfigs{Configs: s.Groups})
	switch {
	case len(s.Policies) > plan.MaxPolicies:
		return fmt.Errorf("there would be %d policies, and at most %d are allowed; give a policy several patterns",
			len(s.Policies), plan.MaxPolicies)
	case len(s.Plans) > catalog.MaxPlans:
		return fmt.Errorf("there would be %d plans, and at most %d are allowed; delete some", len(s.Plans), catalog.MaxPlans)
	case budgets > catalog.MaxBudgetBytes:
		return fmt.Errorf("%d budgets take %d bytes, and at most %d are allowed; select groups by patterns or labels",
			len(s.Budgets), budgets, catalog.MaxBudgetBytes)
	case groups > catalog.MaxGroupConfigBytes:
		return fmt.Errorf("%d Group documents take %d bytes, and at most %d are allowed; select groups by patterns",
			len(s.Groups), groups, catalog.MaxGroupConfigBytes)
	}
	return nil
}
