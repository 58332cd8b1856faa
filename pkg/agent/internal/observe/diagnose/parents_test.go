package diagnose

import (
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/transport/callerr/callerrtest"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

// TestJudgeParents: an agent that answers at a configured address may be one that can't be the parent.
func TestJudgeParents(t *testing.T) {
	const group, site = "hq/gd/sz", "sz-a"
	at := func(group, site string) *treev1.IdentifyResponse {
		return &treev1.IdentifyResponse{Group: group, Site: site}
	}
	for _, c := range []struct {
		x                   parentAnswer
		state, detail, mend string
	}{
		{parentAnswer{identity: at("hq/gd", "gd-a")}, CheckOK, "gd-a of hq/gd answers", ""},
		{parentAnswer{identity: at("hq/gd", "gd-a"), isFallback: true}, CheckOK, "gd-a of hq/gd answers", ""},
		{parentAnswer{identity: at("hq", "hq-a"), isFallback: true}, CheckOK, "hq-a of hq answers", ""},
		{parentAnswer{err: errors.New("refused")}, CheckWarn, "it does not answer (refused)", "remove the address from fabric.parents"},
		{parentAnswer{err: errors.New("refused"), isFallback: true}, CheckWarn, "it does not answer", "remove the address from fabric.fallbackParents"},
		{parentAnswer{identity: at(group, site)}, CheckWarn, "this agent itself", "name agents of hq/gd there"},
		{parentAnswer{identity: at(group, "sz-b")}, CheckWarn, "it is sz-b, a member of this group", "name agents of hq/gd there"},
		{parentAnswer{identity: at("hq/gd/fs", "fs-a")}, CheckWarn, "fs-a of hq/gd/fs answers, which is not above hq/gd/sz", "name agents of hq/gd there"},
		{parentAnswer{identity: at("hq/g", "g-a")}, CheckWarn, "which is not above", "name agents of hq/gd there"},
		{parentAnswer{identity: at("hq/gd/sz/nh", "nh-a"), isFallback: true}, CheckWarn, "which is not above", "from fabric.fallbackParents; it takes only agents of groups above hq/gd/sz"},
		{parentAnswer{identity: at("hq", "hq-a")}, CheckWarn, "hq-a of hq answers, which is above hq/gd", "agents of groups further up in fabric.fallbackParents"},
	} {
		got := evaluateParent(group, site, c.x)
		if got.State != c.state || !strings.Contains(got.Detail, c.detail) || !strings.Contains(got.Fix, c.mend) || (got.Fix == "") != (c.state == CheckOK) {
			t.Errorf("%+v: %+v", c.x, got)
		}
	}
	hq, gd := parentAnswer{identity: at("hq", "hq-a")}, parentAnswer{identity: at("hq/gd", "gd-a")}
	fallback := parentAnswer{identity: at("hq", "hq-b"), isFallback: true}
	for _, c := range []struct {
		root, parent  string
		answers       []parentAnswer
		state, detail string
	}{
		{"sz-a", "hq/gd", []parentAnswer{gd, fallback}, CheckOK, "attached to hq/gd"},
		{"sz-a", "hq", []parentAnswer{{err: errors.New("refused")}, fallback}, CheckWarn, "attached to the fallback parent hq: hq/gd could not be reached"},
		{"sz-a", "hq", []parentAnswer{hq, gd}, CheckWarn, "attached to hq instead of hq/gd"},
		{"sz-a", "hq", []parentAnswer{hq, fallback}, CheckWarn, "attached to hq instead of hq/gd"},
		{"", "", nil, CheckWarn, "without a root"},
		{"sz-a", "", []parentAnswer{gd}, CheckFail, "attached to no parent"},
	} {
		if got := evaluateAttachment(group, c.root, c.parent, c.answers); got.State != c.state || !strings.Contains(got.Detail, c.detail) {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}

// TestDoctor_Handshakes: if the TLS handshake with a parent fails, doctor explains the reason and names a
// fix. An address without a response has another explanation.
func TestDoctor_Handshakes(t *testing.T) {
	authority := func(domain string) string {
		dir := t.TempDir()
		if err := identity.InitCA(dir, domain); err != nil {
			t.Fatal(err)
		}
		return dir
	}
	listen := func(creds credentials.TransportCredentials) string {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		opts := []grpc.ServerOption{}
		if creds != nil {
			opts = append(opts, grpc.Creds(creds))
		}
		srv := grpc.NewServer(opts...)
		go func() { _ = srv.Serve(l) }()
		t.Cleanup(srv.Stop)
		return l.Addr().String()
	}
	secure := func(src *identity.Source) string { return listen(credentials.NewTLS(src.ServerTLS())) }
	ours := authority("example.com")
	other := authority("example.com")
	const group, site = "hq/gd/fs", "fs-a"
	mine := peers.NewPeers(nil, agenttest.Identity(t, ours, group, site), group, nil, nil)
	defer mine.Close()
	ended := agenttest.EndingIdentity(t, ours, "hq/gd", "gd-a")
	for _, c := range []struct {
		name, addr   string
		detail, mend string
	}{
		{"another authority", secure(agenttest.Identity(t, other, "hq/gd", "gd-a")), "an authority that is not trusted here", "tls.ca"},
		{"another trust domain", secure(agenttest.Identity(t, authority("example.org"), "hq/gd", "gd-a")), "another trust domain", "correct the address"},
		{"a sibling", secure(agenttest.Identity(t, ours, "hq/gd/sz", "sz-a")), "sz-a of hq/gd/sz answers, which is not above hq/gd/fs", "name agents of hq/gd there"},
		{"no TLS", listen(nil), "does not speak TLS", "fabric.listen"},
		{"an ended certificate", secure(ended), "has expired", "new certificate"},
		{"an ingress or a web server", callerrtest.Start(t).TLS, "terminates TLS", "pass TLS through"},
		{"nobody", agenttest.ClosedAddr(t), "it does not answer (", "start that agent"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.name == "an ended certificate" {
				if err := wait.For(t.Context(), time.Until(ended.NotAfter())+time.Millisecond); err != nil {
					t.Fatal(err)
				}
			}
			d := doctorOf(&config.Config{})
			d.Peers = mine
			_, err := d.identify(t.Context(), c.addr)
			if err == nil {
				t.Fatal("it answered")
			}
			got := evaluateParent(group, site, parentAnswer{addr: c.addr, err: err})
			if got.State != CheckWarn || !strings.Contains(got.Detail, c.detail) || !strings.Contains(got.Fix, c.mend) {
				t.Errorf("%+v\nof %v", got, err)
			}
			for _, w := range []string{"x509", "svid", `\`, `"`, "verifying peer"} {
				if strings.Contains(got.Detail+got.Fix, w) {
					t.Errorf("%q is in %+v", w, got)
				}
			}
			if c.name == "a sibling" {
				return // it is not a member
			}
			if detail, mend := peers.ExplainHandshake(err); (c.name == "nobody") != (detail == "") || (detail == "") != (mend == "") {
				t.Errorf("of a member: %q, %q", detail, mend)
			}
		})
	}
}
