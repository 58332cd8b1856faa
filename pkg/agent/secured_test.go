package agent

import (
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

// secured is an agent of the province hq/gd whose listeners use TLS.
type secured struct {
	*Agent
	t  *testing.T
	ca string
}

func runSecured(t *testing.T, change ...func(*config.Config)) *secured {
	t.Helper()
	return runSecuredAs(t, identity.ID{Group: "hq/gd", Site: "gd-a"}, change...)
}

func runSecuredAs(t *testing.T, id identity.ID, change ...func(*config.Config)) *secured {
	t.Helper()
	s := &secured{t: t, ca: t.TempDir()}
	if err := identity.InitCA(s.ca, "example.com"); err != nil {
		t.Fatal(err)
	}
	dir, raft := t.TempDir(), freeAddr(t)
	files := s.issue(id)
	parents := ""
	if id.Group != "hq" {
		parents = fmt.Sprintf(", parents: [%q]", freeAddr(t))
	}
	cfg := parseConfig(t, fmt.Sprintf(`
site: %[9]s
group: %[10]s
dataDir: %[1]s/data
raft: {listen: %[2]q, members: {%[9]s: %[2]q}}
fabric: {listen: %[3]q, socket: %[1]s/s%[4]s}
http: {listen: %[5]q, tls: {cert: %[6]s, key: %[7]s}}
tls: {cert: %[6]s, key: %[7]s, ca: %[8]s, trustDomain: example.com}
registry: {type: none}
`, dir, raft, freeAddr(t), parents, freeAddr(t), files.Cert, files.Key, files.CA, id.Site, id.Group))
	for _, f := range change {
		f(cfg)
	}
	s.Agent = newAgent(t, cfg)
	run(t, s.Agent)
	waitFor(t, "it leads its group", func() error {
		if !s.Node.IsRoot() {
			return errors.New("not yet")
		}
		return nil
	})
	return s
}

func (s *secured) issue(id identity.ID) identity.Files {
	s.t.Helper()
	dir := s.t.TempDir()
	if err := identity.Issue(s.ca, id, identity.IssueOptions{OutDir: dir}); err != nil {
		s.t.Fatal(err)
	}
	return identity.Files{Cert: filepath.Join(dir, identity.CertFile), Key: filepath.Join(dir, identity.KeyFile),
		CA: filepath.Join(dir, identity.CACertFile)}
}

// as returns a client of the agent's fabric address with a certificate for an ID.
func (s *secured) as(id identity.ID) treev1.TreeServiceClient {
	s.t.Helper()
	src, err := identity.Load(s.issue(id), nil)
	if err != nil {
		s.t.Fatal(err)
	}
	return treev1.NewTreeServiceClient(dialGRPC(s.t, s.Config.Fabric.Listen, src.ClientTLS(nil)))
}
