package status

import (
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
)

// Confirmable reports whether a site should show a ref by its report, or may still show it. Its registry may have
// changed since, so it is worth asking.
func Confirmable(s *adminv1.SiteRef) bool {
	return states.Of(s).Is(states.Delivered, states.Held, states.Expired)
}

// Shown returns the digest that a site shows, as far as it knows.
func Shown(r trust.Receipt) string {
	if r.Asked {
		return r.Shown
	}
	return r.Digest
}

// Confirm corrects the state of a record at a site by the answer of the site itself. own is the reader's group.
func Confirm(s *adminv1.SiteRef, record *catalogv1.Record, r trust.Receipt, own string) {
	want, shown := s.GetDigest(), Shown(r)
	if shown == r.Digest && shown == s.GetWant() {
		s.BytesReceived, s.BytesSaved = r.BytesReceived, r.BytesSaved
	}
	switch {
	case states.Of(s) == states.Expired:
		if s.Digest, s.Confirmed = shown, r.Asked; shown != "" && shown == s.GetWant() {
			s.State, s.Trouble = string(states.Delivered), nil
		}
		return
	case r.Refusal != "" && shown == "" && r.Digest == want:
		s.State, s.Reason, s.Trouble, s.Confirmed = string(states.Failed), r.Refusal, causes.Refusal(r.Refusal, r.Fix), true
		return
	case shown == want:
		s.Confirmed = r.Asked
		return
	case r.Revision > record.GetRevision() && grouppath.Parent(own) != "", !r.Asked && r.Revision == 0:
		return // the site has news that are not known here, or knows nothing itself
	}
	s.Digest, s.Confirmed, s.Trouble = shown, r.Asked, nil
	set := func(state states.Ref, t *treev1.Trouble) {
		s.State = string(state)
		SetProblem(s, t)
	}
	rec := catalog.Project(record, s.GetGroup())
	fanouts := shown == rec.GetTarget().GetDigest() || slices.Contains(rec.GetHistory(), shown)
	switch {
	case catalog.Purges(record, shown):
		s.State, s.Purge = string(states.Waiting), states.PurgeWaits
		SetReason(s, DescribeChange(shown))
	case want == "" && (!fanouts || grouppath.Parent(s.GetGroup()) == ""):
		SetReason(s, sentence.New("set-after-deletion", "the tag was set there after its deletion")) // which is carried out
	case catalog.Optional(rec):
		set(states.Expired, causes.Expired(catalog.RefOf(record), true))
		if catalog.Tombstone(record) {
			s.Trouble.Mend, s.Trouble.MendSentence = "", nil // there is nothing to undo
		}
	case r.Accepted:
		set(states.Accepted, causes.DifferenceAccepted())
	case r.Digest == want:
		s.State = string(states.Waiting)
		SetReason(s, DescribeChange(shown))
	case r.Revision < record.GetRevision():
		set(states.Waiting, otherImage(s, own))
	default:
		set(states.Drifted, otherImage(s, own))
	}
}

// otherImage is the problem of a site that took another image for the one that headquarters published, or none.
func otherImage(s *adminv1.SiteRef, own string) *treev1.Trouble {
	what := sentence.New("other-image", "the site itself says that it shows another image than headquarters published")
	if s.GetDigest() == "" {
		what = sentence.New("no-image", "the site itself says that it does not show the image that headquarters published")
	}
	fix := sentence.New("fix-run-doctor", "run fanoutctl doctor at %s", s.GetSite())
	if s.GetGroup() != own {
		fix = sentence.New("fix-other-image", "check the agents of %s: they, or a group above them, pass on other records "+
			"than headquarters published; signed records prevent that", grouppath.Parent(s.GetGroup()))
	}
	return causes.New(cause.OtherImage, what, fix)
}

// DescribeChange describes what a registry shows that its agent has not processed yet.
func DescribeChange(digest string) *sentence.Sentence {
	if digest == "" {
		return sentence.New("lost-just-now", "its registry does not have it now, which the agent is about to check")
	}
	return sentence.New("changed-just-now", "its registry shows %s now, which the agent is about to check", digest)
}
