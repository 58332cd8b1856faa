package overview

import (
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// WhyMissing tells a client of this site's registry why a tag is not there; empty: nothing is known. It reads only
// memory. The client may be anonymous, so the texts are fixed: reported reasons name digests, people and other sites.
// Outside the subscription, the text does not depend on whether the tag exists.
func (o *Overview) WhyMissing(names *naming.Names, name, tag string) string {
	repo, ok := names.CatalogName(name)
	if !o.Node.Replayed() {
		return ""
	}
	snap, ref, site := o.Node.Catalog(), catalog.Ref{Repository: repo, Tag: tag}, "fanout site "+o.Config.Site
	if !ok { // the rules of registry.names can't be read backwards
		return site + " is not subscribed to a repository that it stores under this name, or has no record of it yet"
	}
	if demand := snap.Demand(); demand != nil && !catalog.MatchScope(demand, repo) {
		return site + " is not subscribed to a repository of this name"
	}
	record, listed := snap.Get(ref)
	if catalog.Tombstone(record) {
		record = nil
	}
	report := o.Refs.Covered()
	report.Site, report.Group, report.State = o.Config.Site, o.Config.Group, string(states.Synced)
	v := o.Fabric(tree.HealthView{AsOf: o.Env.Now()}).With(status.Report{Site: report, Pending: o.Refs.ToDo(ref)}, ref, record)
	switch {
	case v.Cause == status.NotSelected, record == nil && !o.Desired.SelectedAt(o.Config.Group, ref):
		return site + " is not subscribed to this tag"
	case v.Cause == status.NotKept:
		return "the tag is not among the newest ones, to which " + site + " is subscribed"
	case !listed && snap.Partial() != nil && o.Desired.Tags(snap, repo).IsFull():
		// The catalog here lacks the records of old tags, so they look like those that never existed.
		return site + " has no record of this tag: it may be mistyped, too new or too old; run 'fanoutctl why' at headquarters"
	case record == nil || v.State.Is(states.Unsubscribed, states.Expired):
		return ""
	case v.Want == "":
		return "the tag is waiting for its wave of a rollout at " + site + ", or is not promoted yet"
	case v.State.Is(states.Waiting, states.Delivering):
		return "the tag is on its way to " + site
	case v.State == states.Failed:
		return "the tag is on its way to " + site + ", but the last attempt failed; run 'fanoutctl why'"
	case v.State == states.Held:
		return "the tag is held back at " + site + "; run 'fanoutctl why'"
	}
	return ""
}
