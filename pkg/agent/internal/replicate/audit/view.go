package audit

import (
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// A scope is a set of subscriptions. The scope of a group has its own and those of the groups below it, and
// selects the group's view: the part of the catalog that it may see. To check that two catalogs agree about a
// view, it is enough to compare their digests of it. This file computes these digests.

// isWithinAll reports whether a repository matches all of the scopes.
func isWithinAll(scopes []*catalogv1.Scope, repo string) bool {
	for _, s := range scopes {
		if !catalog.MatchScope(s, repo) {
			return false
		}
	}
	return true
}

// recordsInView yields the records that match scope, in the order of refs. It skips tombstones (the records of
// deleted tags), and the repositories that do not match all scopes in within.
func recordsInView(
	snap *catalog.Snapshot, scope *catalogv1.Scope, within []*catalogv1.Scope,
) func(func(*catalogv1.Record) bool) {
	return func(yield func(*catalogv1.Record) bool) {
		view := snap.View(scope)
		for repo := range snap.Repositories("**") {
			if !isWithinAll(within, repo) {
				continue
			}
			for rec := range snap.Repository(repo) {
				if !catalog.Tombstone(rec) && view.Match(rec) && !yield(rec) {
					return
				}
			}
		}
	}
}

// WholeCatalog returns the scope that matches every repository. A group can use it for its own catalog, which
// contains nothing outside the group's scope anyway.
func WholeCatalog() *catalogv1.Scope {
	return &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: []string{"**"}}}}
}

// ViewDigest returns a digest of a group's view. Two catalogs with the same records in that view have the same
// digest.
//
// partial is nil unless the group has a partial catalog, which keeps only some records of each repository,
// such as the newest. Only those records count then. If within is not empty, only the repositories that match
// all of its scopes count.
func ViewDigest(
	snap *catalog.Snapshot, group string, scope *catalogv1.Scope, partial *catalogv1.Partial, within []*catalogv1.Scope,
) string {
	var tally catalog.Tally
	kept := snap.KeptUnder(partial)
	for rec := range recordsInView(snap, scope, within) {
		if kept.Has(catalog.RefOf(rec)) {
			// Hash the record as the group receives it, without the names of groups outside its subtree.
			tally.AddRecord(catalog.Within(rec, group))
		}
	}
	return tally.Digest()
}

// OwnView returns the ViewDigest of this site's catalog, with the catalog's epoch and revision. The response
// also has the scope for which the catalog was received, which is nil at headquarters.
func (x *Auditor) OwnView(within []*catalogv1.Scope) *adminv1.ViewResponse {
	snap := x.Desired.Catalog()
	return &adminv1.ViewResponse{
		Site:     x.Config.Site,
		Group:    x.Config.Group,
		Epoch:    snap.Position().GetEpoch(),
		Revision: snap.Position().GetRevision(),
		View:     ViewDigest(snap, x.Config.Group, WholeCatalog(), snap.Partial(), within),
		Scope:    snap.Demand(), // what this group has requested from its parent
		Partial:  snap.Partial(),
	}
}
