package rollout

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/trust"
)

// TestReceipts: a city counts only with its own signature. Its province can't give it, and an older agent has none.
func TestReceipts(t *testing.T) {
	t.Parallel()
	ca := t.TempDir()
	if err := identity.InitCA(ca, "example.com"); err != nil {
		t.Fatal(err)
	}
	hq, city, province := agenttest.Identity(t, ca, "hq", "hq-a"), agenttest.Identity(t, ca, "hq/gd/sz", "sz-a"), agenttest.Identity(t, ca, "hq/gd", "gd-a")
	rec := &catalogv1.Record{Repository: "app", Tag: "1", Revision: 7, Target: &catalogv1.Descriptor{Digest: "sha256:a"}}
	sign := func(s *identity.Source, r trust.Receipt) func() (*adminv1.ReceiptsResponse, error) {
		return func() (*adminv1.ReceiptsResponse, error) {
			sig, certs, err := s.Sign(trust.ReceiptMessage("hq/gd/sz", "sz-a", []trust.Receipt{r}))
			return &adminv1.ReceiptsResponse{Signature: sig, Certificates: certs, Receipts: []*adminv1.DeliveryReceipt{
				{Ref: r.Ref, Epoch: r.Epoch, Revision: r.Revision, Digest: r.Digest, Accepted: r.Accepted}}}, err
		}
	}
	right := trust.Receipt{Ref: "app:1", Epoch: "e", Revision: 7, Digest: "sha256:a"}
	with := func(change func(*trust.Receipt)) trust.Receipt {
		r := right
		change(&r)
		return r
	}
	for _, tt := range []struct {
		name   string
		answer func() (*adminv1.ReceiptsResponse, error)
		want   string // part of the reason; "": confirmed
	}{
		{"of the city", sign(city, right), ""},
		{"accepted change", sign(city, with(func(r *trust.Receipt) { r.Accepted, r.Digest = true, "sha256:b" })), ""},
		{"of the province", sign(province, right), "has signed the receipts of sz-a"},
		{"another image", sign(city, with(func(r *trust.Receipt) { r.Digest = "sha256:b" })), "has not confirmed"},
		{"older revision", sign(city, with(func(r *trust.Receipt) { r.Revision = 6 })), "has not confirmed"},
		{"another history", sign(city, with(func(r *trust.Receipt) { r.Epoch = "f" })), "has not confirmed"},
		{"changed on the way", func() (*adminv1.ReceiptsResponse, error) {
			resp, err := sign(city, with(func(r *trust.Receipt) { r.Revision = 6 }))()
			resp.Receipts[0].Revision = 7
			return resp, err
		}, "no signed receipt of sz-a"},
		{"older agent", func() (*adminv1.ReceiptsResponse, error) {
			return nil, status.Error(codes.Unimplemented, "unknown method Receipts")
		}, "too old to sign receipts"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := &receiptCache{ctx: t.Context(), verify: hq.VerifySigned, epoch: func() string { return "e" }, slots: make(chan struct{}, 1),
				confirmed: map[receiptKey]bool{}, sites: map[string]*siteReceiptState{},
				ask: func(_ context.Context, site string, refs []string) (*adminv1.ReceiptsResponse, error) {
					if site != "sz-a" || len(refs) != 1 || refs[0] != "app:1" {
						t.Errorf("%s was asked for %v", site, refs)
					}
					return tt.answer()
				}}
			h := &treev1.SiteHealth{Group: "hq/gd/sz", Site: "sz-a"}
			if why := s.whyMissing(h, rec); why == "" {
				t.Error("confirmed before the site was asked")
			}
			s.wait()
			if why := s.whyMissing(h, rec); (why == "") != (tt.want == "") || !strings.Contains(why, tt.want) {
				t.Errorf("got %q, want %q", why, tt.want)
			}
			s.wait()
		})
	}
}

// TestReadReceipts_Nonce: what a site says that it shows now can come only from the site itself, and only now.
func TestReadReceipts_Nonce(t *testing.T) {
	t.Parallel()
	ca := t.TempDir()
	if err := identity.InitCA(ca, "example.com"); err != nil {
		t.Fatal(err)
	}
	hq, city, province := agenttest.Identity(t, ca, "hq", "hq-a"), agenttest.Identity(t, ca, "hq/gd/sz", "sz-a"), agenttest.Identity(t, ca, "hq/gd", "gd-a")
	list := []trust.Receipt{{Ref: "app:1", Epoch: "e", Revision: 7, Digest: "sha256:a", Asked: true, Shown: "sha256:b"}}
	now := trust.ShownMessage([]byte("now"), "hq/gd/sz", "sz-a", list)
	for _, tt := range []struct {
		name    string
		signer  *identity.Source
		message []byte
		shown   string
		valid   bool
	}{
		{"of the city", city, now, "sha256:b", true},
		{"of the province", province, now, "sha256:b", false},
		{"changed on the way", city, now, "sha256:a", false},
		{"an earlier answer", city, trust.ShownMessage([]byte("before"), "hq/gd/sz", "sz-a", list), "sha256:b", false},
		{"of an agent that knows no nonces", city, trust.ReceiptMessage("hq/gd/sz", "sz-a", list), "sha256:b", false},
	} {
		sig, certs, err := tt.signer.Sign(tt.message)
		if err != nil {
			t.Fatal(err)
		}
		got, err := ReadReceipts(hq.VerifySigned, "hq/gd/sz", "sz-a", []byte("now"), &adminv1.ReceiptsResponse{Signature: sig, Certificates: certs,
			Receipts: []*adminv1.DeliveryReceipt{{Ref: "app:1", Epoch: "e", Revision: 7, Digest: "sha256:a", Asked: true, Shown: tt.shown}}})
		if (err == nil) != tt.valid || tt.valid && got[0] != list[0] {
			t.Errorf("%s: %v, %v", tt.name, got, err)
		}
	}
}
