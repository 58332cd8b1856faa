package rollout

import (
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// maxAgain bounds the refs in a command.
const maxAgain = 8

// Again returns how the newest release of a record comes to groups that did not get it: the release file or the command with which
// its rollout started, with the plan and the other refs. What other rollouts have changed since is left out. hq is headquarters.
func Again(snap *catalog.Snapshot, raw *catalogv1.Record, hq string) causes.Advice {
	promote := func(fix *sentence.Sentence) causes.Advice { return causes.Advice{Fix: fix, Promotes: true} }
	id := raw.GetReleases()[len(raw.GetReleases())-1].GetRollout()
	own, _ := toPromote(raw, id, hq)
	r, err := snap.FindRollout(id)
	if err != nil || r == nil { // it is not kept any more
		return promote(causes.Promote(own))
	}
	newest := raw.GetReleases()[len(raw.GetReleases())-1].GetTarget().GetDigest() // causes.HeldFor knows whether that was rolled back
	if slices.ContainsFunc(r.GetItems(), func(it *catalogv1.RolloutItem) bool {
		digest := it.GetTarget().GetDigest()
		return digest != newest && snap.RolledBack(digest) != nil
	}) {
		return causes.Advice{Fix: causes.PromoteAFix()}
	}
	var refs []string
	whole := true // nothing has changed since
	for _, it := range r.GetItems() {
		rec, _ := snap.Get(catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()})
		ref, same := toPromote(rec, id, hq)
		if same {
			refs = append(refs, ref)
		}
		whole = whole && (same || len(rec.GetReleases()) == 0 && catalog.TagDigest(rec) == it.GetTarget().GetDigest())
	}
	name := r.GetPlan().GetName()
	file := r.GetRelease()
	switch stored := snap.Plan(name) != nil; {
	case file != nil && whole:
		return promote(sentence.New("fix-release-again", "run fanoutctl release apply -f FILE --again, with the file of %s %s",
			file.GetName(), file.GetVersion()))
	case len(refs) > maxAgain, file != nil && name != "" && !stored: // the plan is in the release file
		return promote(sentence.New("fix-promote-again",
			"promote %s again, with the plan and the other refs that fanoutctl rollout show %s lists", own, id))
	case name != "" && !stored:
		return promote(sentence.New("fix-promote-with-plan", "run fanoutctl promote %s --plan FILE, with the file of plan %s",
			strings.Join(refs, " "), name))
	case stored:
		refs = append(refs, "--plan", name)
	}
	return promote(causes.Promote(strings.Join(refs, " ")))
}

// toPromote returns what a rollout released of a record, in the form that a promotion takes; same is false if another rollout
// has changed it since. The tag alone names what headquarters shows, which is another image if the release came from another
// tag, or after a push.
func toPromote(rec *catalogv1.Record, id, hq string) (ref string, same bool) {
	for _, rel := range slices.Backward(rec.GetReleases()) {
		if rel.GetRollout() == "" { // a push that waits for a promotion
			continue
		}
		ref = catalog.RefOf(rec).String()
		if digest := rel.GetTarget().GetDigest(); digest != "" && digest != catalog.ShownBy(rec, hq) {
			ref += "@" + digest
		}
		return ref, rel.GetRollout() == id
	}
	return "", false
}
