package overview

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// TestSiteAway_Diverged: an agent whose state differs from that of its group must not restart with the same
// data.
func TestSiteAway_Diverged(t *testing.T) {
	h := &treev1.SiteHealth{Site: "hq-b", State: "unreachable", Reason: "no contact with hq-a, the root of its group"}
	if mend := UnreachableSite(h).GetMend(); !strings.HasPrefix(mend, "start the agent of hq-b") {
		t.Error(mend)
	}
	if trouble := UnreachableSite(&treev1.SiteHealth{Diverged: true}); trouble.GetCause() != "state-differs" {
		t.Error(trouble)
	}
	// An older root sends only the text.
	h.Reason = "its agent has stopped, as its state differs from that of the other members: its log says what to do"
	if trouble := UnreachableSite(h); trouble.GetCause() != "state-differs" ||
		!strings.Contains(trouble.GetMend(), "move 'raft' and 'store' out of its dataDir") {
		t.Error(trouble)
	}
}

// TestRefused: a site whose certificate was revoked or has ended needs another one, even if its agent runs.
func TestRefused(t *testing.T) {
	t.Parallel()
	noon := time.Date(2026, 11, 24, 12, 0, 0, 0, time.UTC)
	at := func(d time.Duration) *timestamppb.Timestamp { return timestamppb.New(noon.Add(d)) }
	table := &catalogv1.Access{Revocations: []*catalogv1.Revocation{{Id: "group/hq/gd/site/gd-a", By: "alice", At: at(0)}}}
	for name, tt := range map[string]struct {
		h    *treev1.SiteHealth
		want string // cause and a part of the fix
	}{
		"revoked":                 {&treev1.SiteHealth{Site: "gd-a", Group: "hq/gd", LastContact: at(time.Second)}, "certificate-revoked token create --group hq/gd --site gd-a"},
		"revoked, never heard":    {&treev1.SiteHealth{Site: "gd-a", Group: "hq/gd"}, "certificate-revoked if gd-a has joined again"},
		"joined again, now down":  {&treev1.SiteHealth{Site: "gd-a", Group: "hq/gd", LastContact: at(time.Hour)}, ""},
		"the same name elsewhere": {&treev1.SiteHealth{Site: "gd-a", Group: "hq/hn"}, ""},
		"ended":                   {&treev1.SiteHealth{Site: "gd-b", Group: "hq/gd", CertificateExpires: at(time.Hour)}, "certificate-ended tls.cert"},
		"ended, but renews":       {&treev1.SiteHealth{Site: "gd-b", Group: "hq/gd", CertificateExpires: at(time.Hour), CertificateRenews: true}, ""},
		"valid":                   {&treev1.SiteHealth{Site: "gd-b", Group: "hq/gd", CertificateExpires: at(3 * time.Hour)}, ""},
	} {
		got := exclusionProblem(tt.h, table, noon.Add(2*time.Hour))
		wantCause, fix, _ := strings.Cut(tt.want, " ")
		if (got == nil) != (tt.want == "") || got != nil && (causes.Exact(got) != wantCause || got.GetCause() != cause.Unreachable ||
			!strings.Contains(got.GetMend(), fix)) {
			t.Errorf("%s: %v", name, got)
		}
	}
}
