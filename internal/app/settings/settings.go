// Package settings reads, writes and compares the files with which a team keeps a fabric in Git: the settings
// of its groups, and its budgets, policies, plans and roles.
//
// fanoutctl reads the files, and sends their documents to headquarters. There, Merge computes the next
// settings from the stored ones, and RemovedProtections reports what the next settings no longer prevent. Both
// depend only on their arguments, so a dry run and a real run agree. fanoutctl calls them itself only if
// headquarters is too old to do so.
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

// These are the kinds of documents.
const (
	KindGroup  = "Group"
	KindBudget = "Budget"
	KindPolicy = "Policy"
	KindPlan   = "Plan"
	KindAccess = "Access"
)

// Kinds lists the kinds of documents in the order in which they are applied. Budgets come first, so that they
// already limit the content that groups begin to fetch. Access comes last, since it may remove rights of the
// user who applies it.
var Kinds = []string{KindBudget, KindPolicy, KindPlan, KindGroup, KindAccess}

// Settings is a set of documents, either read from files or stored at headquarters.
type Settings struct {
	Groups   []*catalogv1.GroupConfig
	Budgets  []*catalogv1.Budget
	Policies []*catalogv1.Policy
	Plans    []Plan
	Access   *catalogv1.Access // it is nil if there is no Access document

	// RemovalsAllowed reports whether a person has approved the removal of tags that the Group documents
	// cause.
	RemovalsAllowed bool
}

// Plan is a plan for rollouts, in the text that its author wrote.
type Plan struct {
	Name string
	File string // the file from which the plan was read, for messages
	Text []byte // one YAML document
}

// GetName returns the name of the plan. The other kinds of documents have the same method, which generic
// functions use.
func (p Plan) GetName() string { return p.Name }

// StoredPlans converts the plans that headquarters has stored. It trims the text of each plan as a Reader
// does, so that an unchanged plan compares as equal. A text that is not a single YAML document stays as it is.
func StoredPlans(stored []*catalogv1.StoredPlan) (plans []Plan) {
	for _, s := range stored {
		p := Plan{Name: s.GetName(), Text: s.GetFile()}
		docs, err := splitDocuments(p.Name, p.Text)
		if err == nil && len(docs) == 1 {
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

// givenIn returns the settings that a request contains.
func givenIn(req *adminv1.ApplySettingsRequest) Settings {
	s := Settings{Budgets: req.GetBudgets(), Policies: req.GetPolicies(), Groups: req.GetGroups(), Access: req.GetAccess()}
	for _, p := range req.GetPlans() {
		s.Plans = append(s.Plans, Plan{Name: p.GetName(), File: p.GetFileName(), Text: p.GetFile()})
	}
	return s
}

// Checksum returns a hash of the settings, which changes whenever they change.
func (s Settings) Checksum() string {
	h := sha256.New()
	fmt.Fprintf(h, "%t %q", s.RemovalsAllowed, s.Documents())
	return fmt.Sprintf("%x", h.Sum(nil))
}

// CheckLimits returns an error if the documents are more or larger than headquarters can store. It is cheap,
// unlike the checks that compare documents with each other.
func (s Settings) CheckLimits() error {
	budgetBytes := proto.Size(&catalogv1.SetBudgets{Budgets: s.Budgets})
	groupBytes := proto.Size(&catalogv1.GroupConfigs{Configs: s.Groups})

	switch {
	case len(s.Policies) > plan.MaxPolicies:
		return fmt.Errorf("there would be %d policies, and at most %d are allowed; give a policy several patterns",
			len(s.Policies), plan.MaxPolicies)
	case len(s.Plans) > catalog.MaxPlans:
		return fmt.Errorf("there would be %d plans, and at most %d are allowed; delete some", len(s.Plans), catalog.MaxPlans)
	case budgetBytes > catalog.MaxBudgetBytes:
		return fmt.Errorf("%d budgets take %d bytes, and at most %d are allowed; select groups by patterns or labels",
			len(s.Budgets), budgetBytes, catalog.MaxBudgetBytes)
	case groupBytes > catalog.MaxGroupConfigBytes:
		return fmt.Errorf("%d Group documents take %d bytes, and at most %d are allowed; select groups by patterns",
			len(s.Groups), groupBytes, catalog.MaxGroupConfigBytes)
	}
	return nil
}
