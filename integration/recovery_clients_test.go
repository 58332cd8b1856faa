package integration

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// noImage takes the place of a digest for a tag that a registry lacks.
const noImage = "no image"

// privateManifest is a path that needs a login below headquarters.
const privateManifest = "prod/api/manifests/live"

var (
	errLoginRefused = errors.New("the login is refused")
	errNotServed    = errors.New("not found")
)

// pollers pull all refs at some sites again and again, without retries. The test fails if a pull does, or if a tag goes back.
type pollers struct {
	t    *testing.T
	stop func() (pulls int)

	mu              sync.Mutex // held for a whole round of pulls; only the test's goroutine changes the maps
	sites           map[string]*polledSite
	history         map[string][]string // the digests of each ref, oldest first
	secret, revoked string
	pulls           int
}

type polledSite struct {
	host    string
	off     bool
	reached map[string]int // the place in each ref's history
}

func startPollers(t *testing.T, secret string) *pollers {
	p := &pollers{t: t, secret: secret, sites: map[string]*polledSite{}, history: map[string][]string{}}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			if err := p.round(); err != nil && t.Context().Err() == nil { // the agents stop when the test ends
				t.Error(err)
				return
			}
			time.Sleep(200 * time.Millisecond) // the pace of the pulls
		}
	})
	p.stop = func() int {
		cancel()
		wg.Wait()
		return p.pulls
	}
	t.Cleanup(func() { p.stop() })
	return p
}

func (p *pollers) round() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for site, s := range p.sites {
		if s.off {
			continue
		}
		if err := p.checkSite(s); err != nil {
			return fmt.Errorf("%s at %s: %w", site, time.Now().Format(time.StampMilli), err)
		}
	}
	return nil
}

func (p *pollers) checkSite(s *polledSite) error {
	for ref, history := range p.history {
		digest, err := pullWithLogin(s.host, p.secret, ref)
		if err != nil {
			return err
		}
		steps := slices.Index(history[s.reached[ref]:], digest)
		if steps < 0 {
			return fmt.Errorf("%s went back from %s to %s", ref, history[s.reached[ref]], digest)
		}
		s.reached[ref] += steps
		if digest != noImage {
			p.pulls++
		}
	}
	if p.revoked == "" {
		return nil
	}
	return checkLoginResult(s.host, p.revoked, errLoginRefused)
}

// add starts to poll a site as soon as it has all images.
func (p *pollers) add(site, host string) {
	p.t.Helper()
	p.waitNewestAt(site, host)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sites[site] = &polledSite{host: host, reached: map[string]int{}}
	for ref, history := range p.history {
		p.sites[site].reached[ref] = len(history) - 1
	}
}

func (p *pollers) setOff(site string, off bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sites[site].off = off
}

func (p *pollers) useSecret(secret string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.secret = secret
}

func (p *pollers) expectRefused(secret string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.revoked = secret
}

// expect announces the next image of a ref.
func (p *pollers) expect(ref, digest string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.history[ref] == nil && digest != noImage {
		p.history[ref] = []string{noImage}
	}
	p.history[ref] = append(p.history[ref], digest)
}

// waitNewest waits until the newest image of each ref was pulled at each site that is on.
func (p *pollers) waitNewest() {
	p.t.Helper()
	eventually(p.t, "the clients have the newest images", func() error {
		if p.t.Failed() {
			p.t.FailNow()
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		for site, s := range p.sites {
			for ref, history := range p.history {
				if !s.off && s.reached[ref] < len(history)-1 {
					return fmt.Errorf("%s still has %s as %s", site, history[s.reached[ref]], ref)
				}
			}
		}
		return nil
	})
}

// waitNewestAt is like waitNewest, for a site that is not polled.
func (p *pollers) waitNewestAt(site, host string) {
	p.t.Helper()
	for ref, history := range p.history {
		eventually(p.t, site+" has the newest "+ref, func() error {
			digest, err := pullWithLogin(host, p.secret, ref)
			return errors.Join(err, checkContains(digest, history[len(history)-1]))
		})
	}
}

func (p *pollers) waitLogin(secret string, want error) {
	p.t.Helper()
	for site, s := range p.sites {
		eventually(p.t, site+" has the changed account", func() error { return checkLoginResult(s.host, secret, want) })
	}
}

func checkLoginResult(host, secret string, want error) error {
	if _, err := readWithLogin(host, secret, privateManifest); !errors.Is(err, want) {
		return fmt.Errorf("the error of a login is %s, want %s", fmt.Sprint(err), fmt.Sprint(want))
	}
	return nil
}

// pullWithLogin reads and verifies a whole image, and returns its digest or noImage.
func pullWithLogin(host, secret, ref string) (digest string, err error) {
	repository, tag, _ := strings.Cut(ref, ":")
	body, err := readWithLogin(host, secret, repository+"/manifests/"+tag)
	if errors.Is(err, errNotServed) {
		return noImage, nil
	}
	if err != nil {
		return "", err
	}
	manifest, err := ggcr.ParseManifest(bytes.NewReader(body))
	if err != nil {
		return "", err
	}
	for _, blob := range append(manifest.Layers, manifest.Config) {
		content, err := readWithLogin(host, secret, repository+"/blobs/"+blob.Digest.String())
		if err != nil {
			return "", err
		}
		if digestOf(content) != blob.Digest.String() {
			return "", fmt.Errorf("%s: blob %s is damaged", ref, blob.Digest)
		}
	}
	return digestOf(body), nil
}

// readWithLogin reads a path of a host's registry with the pull account.
func readWithLogin(host, secret, path string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+host+":5000/v2/"+path, nil)
	if err != nil {
		return nil, err
	}
	req.SetBasicAuth("nodes", secret)
	req.Header.Set("Accept", string(types.DockerManifestSchema2+","+types.OCIManifestSchema1))
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	switch resp.StatusCode {
	case http.StatusOK:
		return body, err
	case http.StatusNotFound:
		return nil, fmt.Errorf("%s: %w", path, errNotServed)
	case http.StatusUnauthorized:
		return nil, fmt.Errorf("%s: %w", path, errLoginRefused)
	}
	return nil, fmt.Errorf("%s: %s: %s", path, resp.Status, body)
}
