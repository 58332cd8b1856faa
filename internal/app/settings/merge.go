package settings

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/view"
)

// Merged is the result of applying a request to the stored settings.
type Merged struct {
	// Next are the settings after the request.
	Next Settings
	// Response is the response to the request. The caller must add the warnings and the effects.
	Response *adminv1.ApplySettingsResponse
	// Requests has the requests that store the changes: one for each changed plan, and one for each other kind
	// that changes. It also includes the Group documents if the user has sent some without a change, so that
	// their warnings are reported.
	Requests *adminv1.CheckSettingsRequest
	// SetsGroups reports whether Requests.Groups must be stored, and not only checked. That is the case if the
	// Group documents change, or if the user now approves the removal of tags that they cause.
	SetsGroups bool
}

// Merge computes the result of applying a request to the stored settings, which it does not modify. Its errors
// are gRPC statuses.
func Merge(stored Settings, req *adminv1.ApplySettingsRequest) (*Merged, error) {
	// Expect is empty, or is the checksum that the stored settings had in the user's dry run.
	checksum := stored.Checksum()
	if req.GetExpect() != "" && req.GetExpect() != checksum {
		return nil, status.Error(codes.Aborted, "the settings have changed since the dry run; nothing was changed")
	}

	given := givenIn(req)
	if err := given.checkMergeable(); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}

	pruned := prunedKinds(req, given)
	next := Settings{
		Budgets:  mergeDocuments(stored.Budgets, given.Budgets, pruned[KindBudget]),
		Policies: mergeDocuments(stored.Policies, given.Policies, pruned[KindPolicy]),
		Plans:    mergeDocuments(stored.Plans, given.Plans, pruned[KindPlan]),
		Groups:   mergeDocuments(stored.Groups, given.Groups, pruned[KindGroup]),
		Access:   stored.Access,
	}
	if given.Access != nil {
		next.Access = MergeAccess(stored.Access, given.Access)
	}
	if err := next.CheckLimits(); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}

	changes := compare(stored, next)

	// Kept marks a document that survives the pruning although the request has no document of its kind.
	if req.GetPrune() || req.GetPruneAll() {
		for _, c := range changes {
			c.Kept = !given.hasKind(c.Kind) && !pruned[c.Kind]
		}
	}

	merged := &Merged{
		Next:     next,
		Response: &adminv1.ApplySettingsResponse{Changes: changes, Checksum: checksum},
		Requests: requestsFor(next, changes),
	}
	merged.addGroups(stored, req)
	if merged.Requests.Access != nil {
		merged.Requests.Access.Force = req.GetForce()
	}
	return merged, nil
}

// MergeAccess returns the Access document that is stored when a person applies given, which is nil to delete all
// roles. It modifies neither argument.
//
// The document replaces the stored one, with one exception: the limit for passwords ends only if the document says
// so. Otherwise the first file that an admin writes would end the limit that "fanoutctl init" has set.
func MergeAccess(stored, given *catalogv1.Access) *catalogv1.Access {
	mentionsLimit := given != nil && given.LimitPasswords != nil
	if mentionsLimit || !stored.GetLimitPasswords() {
		return given
	}

	merged := &catalogv1.Access{LimitPasswords: new(true)}
	proto.Merge(merged, given)
	return merged
}

// prunedKinds returns the kinds that a request prunes. To prune a kind is to delete its stored documents that the
// request lacks. given are the settings in the request.
func prunedKinds(req *adminv1.ApplySettingsRequest, given Settings) map[string]bool {
	pruned := map[string]bool{}
	for _, kind := range Kinds {
		byPruneAll := req.GetPruneAll() && kind != KindAccess
		byPrune := req.GetPrune() && given.hasKind(kind)
		pruned[kind] = byPruneAll || byPrune
	}
	return pruned
}

// addGroups adds the request for the Group documents to m, if they change or req contains some.
//
// Group documents can make sites remove tags, for example by a lower subscribe.keep. A person must approve such
// removals, and m.Next.RemovalsAllowed stores the approval. It starts as false, so changed documents lose their
// approval unless req gives it again.
func (m *Merged) addGroups(stored Settings, req *adminv1.ApplySettingsRequest) {
	changed := slices.ContainsFunc(m.Response.Changes, func(c *adminv1.SettingChange) bool {
		return c.Kind == KindGroup && c.Action != view.SettingUnchanged
	})
	if !changed {
		// Unchanged documents keep their stored approval.
		m.Next.Groups = stored.Groups
		m.Next.RemovalsAllowed = stored.RemovalsAllowed
		if len(req.GetGroups()) == 0 {
			return
		}
	}

	isNewApproval := req.GetAllowRemovals() && !m.Next.RemovalsAllowed
	if isNewApproval {
		m.Next.RemovalsAllowed = true
	}
	m.Response.AllowsRemovals = isNewApproval
	m.SetsGroups = changed || isNewApproval
	m.Requests.Groups = &adminv1.SetGroupConfigsRequest{
		Configs: &catalogv1.GroupConfigs{Configs: m.Next.Groups, AllowRemovals: m.Next.RemovalsAllowed},
	}
}

// hasKind reports whether s has a document of the given kind.
func (s Settings) hasKind(kind string) bool {
	switch kind {
	case KindBudget:
		return len(s.Budgets) > 0
	case KindPolicy:
		return len(s.Policies) > 0
	case KindPlan:
		return len(s.Plans) > 0
	case KindGroup:
		return len(s.Groups) > 0
	case KindAccess:
		return s.Access != nil
	}
	return false
}

// checkMergeable returns an error if the documents can't be merged. fanoutctl does not send such documents,
// but other clients may.
func (s Settings) checkMergeable() error {
	if err := s.CheckLimits(); err != nil {
		return err
	}

	seen := map[string]bool{}
	for _, d := range s.Documents() {
		key := d.Kind + " " + d.Name
		if seen[key] {
			return fmt.Errorf("%s is defined twice; give each document its own name", key)
		}
		seen[key] = true
	}
	if len(seen) == 0 {
		return errors.New("the request has no settings")
	}

	for _, p := range s.Plans {
		parsed, err := plan.Parse(cmp.Or(p.File, "plan"), p.Text, time.LoadLocation)
		if err != nil {
			return err
		}
		if parsed.Name != p.Name {
			return fmt.Errorf("the file of plan %q has the name %q", p.Name, parsed.Name)
		}
	}
	return nil
}

// mergeDocuments merges the given documents of one kind into the stored ones, and returns the result in its
// new order. With prune, the result is just the given documents.
//
// Otherwise, the stored documents that are not given keep their places. The given documents fill the other
// places in their own order, and a new document comes as early as that order allows. For example, stored A, B,
// C and given N, C, A result in N, C, B, A.
func mergeDocuments[T interface{ GetName() string }](stored, given []T, prune bool) (next []T) {
	if prune {
		return given
	}

	isStored := namesOf(stored)
	isGiven := namesOf(given)

	newDocs, unplaced := cutLeadingNew(given, isStored)
	next = append(next, newDocs...)
	for _, d := range stored {
		if !isGiven[d.GetName()] {
			next = append(next, d)
			continue
		}

		// The place of d goes to the next given document, which may be another one than d. unplaced can't be
		// empty here, since it has one stored document for each such place.
		next = append(next, unplaced[0])
		newDocs, unplaced = cutLeadingNew(unplaced[1:], isStored)
		next = append(next, newDocs...)
	}
	return next
}

// cutLeadingNew splits docs before the first document that is already stored.
func cutLeadingNew[T interface{ GetName() string }](docs []T, isStored map[string]bool) (newDocs, rest []T) {
	for i, d := range docs {
		if isStored[d.GetName()] {
			return docs[:i], docs[i:]
		}
	}
	return docs, nil
}

// namesOf returns the names of docs as a set.
func namesOf[T interface{ GetName() string }](docs []T) map[string]bool {
	names := map[string]bool{}
	for _, d := range docs {
		names[d.GetName()] = true
	}
	return names
}

// requestsFor returns the requests that carry out changes, except the changes to Group documents. next are the
// settings after the changes.
func requestsFor(next Settings, changes []*adminv1.SettingChange) *adminv1.CheckSettingsRequest {
	req := &adminv1.CheckSettingsRequest{}
	for _, c := range changes {
		if c.Action == view.SettingUnchanged {
			continue
		}

		switch c.Kind {
		case KindBudget:
			req.Budgets = &adminv1.SetBudgetsRequest{Budgets: next.Budgets}
		case KindPolicy:
			req.Policies = &adminv1.SetPoliciesRequest{Policies: next.Policies}
		case KindAccess:
			req.Access = &adminv1.SetAccessRequest{Access: next.Access}
		case KindGroup:
			// addGroups adds this request.
		default: // each plan has its own request
			if c.Action == view.SettingDeleted {
				// Deletions come first, to make room for new plans.
				req.Plans = slices.Insert(req.Plans, 0, &adminv1.SetPlanRequest{Remove: []string{c.Name}})
			} else {
				p, _ := next.findPlan(c.Name)
				req.Plans = append(req.Plans, &adminv1.SetPlanRequest{File: p.Text, FileName: p.File})
			}
		}
	}
	return req
}

// findPlan returns the plan with the given name, and whether s has one.
func (s Settings) findPlan(name string) (_ Plan, found bool) {
	for _, p := range s.Plans {
		if p.Name == name {
			return p, true
		}
	}
	return Plan{}, false
}
