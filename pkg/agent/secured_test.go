package agent

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/env"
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
	must(t, identity.InitCA(s.ca, "example.com"))
	files := s.issue(id)
	pair := fmt.Sprintf("cert: %s, key: %s", files.Cert, files.Key)
	sp := spec{name: id.Site, group: id.Group, extra: witness + "tls: {" + pair + ", ca: " + files.CA + ", trustDomain: example.com}\n"}
	if id.Group != "hq" {
		sp.parents = []string{freeAddr(t)}
	}
	sp.edit = func(c *config.Config, _ *env.Env) {
		for _, f := range change {
			f(c)
		}
	}
	site := layAtHome(t, sp)
	site.settings = strings.Replace(site.settings, "http: {", "http: {tls: {"+pair+"}, ", 1)
	site.start()
	s.Agent = site.agent
	eventually(t, "it leads its group", func() error {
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
	must(s.t, identity.Issue(s.ca, id, identity.IssueOptions{OutDir: dir}))
	return identity.Files{Cert: filepath.Join(dir, identity.CertFile), Key: filepath.Join(dir, identity.KeyFile),
		CA: filepath.Join(dir, identity.CACertFile)}
}

// as returns a client of the agent's fabric address with a certificate for an ID.
func (s *secured) as(id identity.ID) treev1.TreeServiceClient {
	s.t.Helper()
	src, err := identity.Load(s.issue(id), nil)
	must(s.t, err)
	return treev1.NewTreeServiceClient(dialGRPC(s.t, s.Config.Fabric.Listen, src.ClientTLS(nil)))
}
