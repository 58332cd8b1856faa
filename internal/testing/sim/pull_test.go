package sim

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/crypto/bcrypt"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Clients pull at the embedded registries below headquarters, which fetch on demand. Staged repositories need a login there.

// The logins of the clients. Each has pullSecret.
const (
	nodesLogin  = "nodes"  // may pull everything
	appsLogin   = "apps"   // may pull nothing that needs a login
	formerLogin = "former" // is like nodesLogin, until it is revoked

	pullSecret = "secret"
)

// pullSites returns the sites at which clients pull.
func (s *sim) pullSites() (sites []*site) {
	for _, g := range filter(s.groups[1:], func(g *group) bool { return g.embedded }) {
		sites = append(sites, withRegistry(g.sites)...)
	}
	return sites
}

// allowPulls applies the settings and creates the accounts.
func (s *sim) allowPulls() {
	var groups []string
	for _, t := range s.pullSites() {
		groups = append(groups, t.group.path)
	}
	if len(groups) == 0 {
		return
	}
	groups = slices.Compact(groups)
	hash, err := bcrypt.GenerateFromPassword([]byte(pullSecret), bcrypt.MinCost)
	s.must(err)
	for _, account := range [][2]string{{nodesLogin, "*/**"}, {appsLogin, "app/**"}, {formerLogin, "*/**"}} {
		s.changeAccount(&adminv1.ChangePullAccountRequest{
			Verb: pull.Create, Name: account[0], Groups: groups, Repositories: account[1:], Hash: hash,
		})
	}
	s.pullSettings = []*catalogv1.GroupConfig{{
		Name: "pulls", Groups: groups, OnDemand: new(true),
		Pull: &catalogv1.PullRules{Login: &catalogv1.Patterns{Patterns: []string{stagedProject + "**"}}},
	}}
	req := &adminv1.SetGroupConfigsRequest{Configs: &catalogv1.GroupConfigs{Configs: s.pullSettings}}
	s.command(s.hq(), "apply the settings for pulls", send(s.hq(), (*process).SetGroupConfigs, req))
}

func (s *sim) changeAccount(req *adminv1.ChangePullAccountRequest) {
	s.command(s.hq(), req.GetVerb()+" the account "+req.GetName(), send(s.hq(), (*process).ChangePullAccount, req))
}

// revokeAfter revokes formerLogin after some time. The result waits for that.
func (s *sim) revokeAfter(d time.Duration) (wait func()) {
	var revoking sync.WaitGroup
	if s.pullSettings != nil {
		revoking.Go(func() {
			s.sleep(d)
			s.changeAccount(&adminv1.ChangePullAccountRequest{Verb: pull.Revoke, Name: formerLogin})
		})
	}
	s.background.Go(revoking.Wait)
	return revoking.Wait
}

// startClients lets a client pull at each site. stop waits for the last pulls.
func (s *sim) startClients(r *rand.Rand) (stop func()) {
	ctx, cancel := context.WithCancel(s.ctx)
	var clients sync.WaitGroup
	for _, t := range s.pullSites() {
		r := rand.New(rand.NewPCG(r.Uint64(), 0))
		clients.Go(func() {
			for wait.Sleep(ctx, between(r, 0, 6*time.Second*time.Duration(t.group.registries))) {
				if p := t.drawPull(r); p != nil {
					_ = p.run() // it checks its own result
				}
			}
		})
	}
	s.background.Go(clients.Wait)
	return func() {
		cancel()
		clients.Wait()
	}
}

// checkOnDemand waits until each site serves all that its group leaves out, unless its spool is too small.
func (s *sim) checkOnDemand() {
	for _, t := range filter(s.pullSites(), func(t *site) bool { return !t.group.hasSmallSpool() }) {
		var left []*ref
		s.locked(func() {
			left = filter(s.allRefs(), func(f *ref) bool { return t.shows(f) == "" && t.group.isGiven(f) })
		})
		for _, f := range left {
			s.until(t.name+" serves "+f.name, func() error {
				if !s.is(func() bool { return t.group.isGiven(f) }) {
					return nil // it has expired meanwhile
				}
				return (&clientPull{site: t, ref: f, reference: f.tag, login: nodesLogin}).run()
			})
		}
	}
}

func (g *group) hasSmallSpool() bool { return g.spool <= 1<<20 }

// isGiven reports whether the group would show a tag without subscribe.keep. s.mu is held.
func (g *group) isGiven(f *ref) bool { return g.demands(f.repo) && f.last(g) != "" && !f.expired[g] }

// clientPull is one pull of a tag, or of a digest that headquarters has had under it.
type clientPull struct {
	*site
	ref              *ref
	reference, login string

	// These describe the model at the start.
	began       time.Time
	changes     int
	isKnown     bool // the site had the last records of the repository
	isForbidden bool // by the logins that the site knew
	isAdmitted  bool // likewise
	hadLoss     bool
	stored      []string // the images that the registry itself had under the reference
}

// drawPull prefers the images on which other actions work. It returns nil if there is no image yet.
func (t *site) drawPull(r *rand.Rand) *clientPull {
	s := t.s
	s.mu.Lock()
	defer s.mu.Unlock()
	images := pick(r, s.picked, s.imageList, s.imageList[max(0, len(s.imageList)-2):])
	if len(images) == 0 {
		return nil
	}
	digest := pick(r, images...).top.Digest
	tags := filter(s.allRefs(), func(f *ref) bool { return slices.Contains(f.values[s.hq()], digest) })
	if len(tags) == 0 {
		return nil
	}
	f := pick(r, tags...)
	return &clientPull{
		site: t, ref: f, reference: pick(r, f.tag, f.tag, digest), login: pick(r, nodesLogin, nodesLogin, formerLogin, appsLogin, ""),
	}
}

func (p *clientPull) String() string {
	return fmt.Sprintf("the pull of %s:%.15s at %s as %q", p.ref.repo, p.reference, p.name, p.login)
}

// run pulls the image, and checks the result.
func (p *clientPull) run() error {
	s := p.s
	ctx, cancel := context.WithTimeout(s.ctx, *patience)
	defer cancel()
	transport := p.registry.(*embedded).clients.Env().Transport()
	client := &http.Client{Transport: transport}
	defer client.CloseIdleConnections()

	s.locked(p.begin)
	manifest, err := p.request(ctx, client, "manifests/"+p.reference)
	var img *image
	if err == nil {
		s.locked(func() { img = p.checkServed(registry.DigestOf(manifest)) })
	}
	if img != nil {
		err = p.readParts(ctx, client, img)
	}
	s.note("%s ends with %v, %v", p, img, err)
	if ctx.Err() != nil {
		s.fail("convergent: %s does not end", p)
	}
	s.locked(func() { p.checkEnd(img, err) })
	return err
}

// refusal is a registry's answer other than 200.
type refusal struct {
	status int
	body   string
}

func (r *refusal) Error() string { return fmt.Sprint(r.status, " ", strings.TrimSpace(r.body)) }

func (p *clientPull) request(ctx context.Context, client *http.Client, path string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+p.host.Addr(registryPort)+"/v2/"+p.ref.repo+"/"+path, nil)
	p.s.must(err)
	req.Header["Accept"] = []string{registry.MediaTypeOCIManifest, registry.MediaTypeOCIIndex}
	if p.login != "" {
		req.SetBasicAuth(p.login, pullSecret)
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return nil, &refusal{resp.StatusCode, string(body)}
	}
	if _, digest, _ := strings.Cut(path, "/"); err == nil && catalog.ValidDigest(digest) && registry.DigestOf(body) != digest {
		p.s.violated("unchanged: %s gets wrong bytes for %s", p, digest)
	}
	return body, err
}

// readParts reads the manifests and the blobs of all platforms.
func (p *clientPull) readParts(ctx context.Context, client *http.Client, img *image) error {
	for _, m := range append([]registry.Manifest{img.top}, img.parts...) {
		parsed, err := registry.ParseManifest(m)
		p.s.must(err)
		paths := []string{"manifests/" + m.Digest}
		for _, b := range parsed.Blobs {
			paths = append(paths, "blobs/"+b.GetDigest())
		}
		for _, path := range paths {
			if _, err := p.request(ctx, client, path); err != nil {
				return err
			}
		}
	}
	return nil
}
