package integration

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/store"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

var manyTags = flag.Int("tags", 20_000, "the number of tags in BenchmarkManyTags; a multiple of 10,000")

// BenchmarkManyTags runs real agents with TLS and signed records beside a registry of many tags, 100 in each repository.
// One city keeps the newest tag of each repository, below a province that has all records. Another one subscribes to a
// hundredth of the repositories. To save hours, headquarters has not published the tags one by one: it restores their
// catalog, and its store is written directly.
func BenchmarkManyTags(b *testing.B) {
	const long = time.Hour
	old := &oldImages{n: *manyTags}
	issue, keys := newAuthority(b), filepath.Join(b.TempDir(), "trust")
	if out, err := exec.Command(filepath.Join(binaries, "fanoutctl"), "trust", "init", "--dir", keys).CombinedOutput(); err != nil {
		b.Fatalf("%v: %s", err, out)
	}
	configure := func(s *site, h http.Handler, trust, more string) {
		server := httptest.NewServer(h)
		b.Cleanup(server.Close)
		s.env = []string{"GOGC="} // as in production
		s.extra = tlsConfig(issue("--group", s.group, "--site", s.name)) +
			fmt.Sprintf("trust: {root: %s/root.pub, %s}\nregistry: {type: oci, url: %q}\n%s\n", keys, trust, server.URL, more)
		if s.group != "hq" {
			s.reg = server.Listener.Addr().String()
		}
	}
	hq := start(b, spec{name: "hq-a", group: "hq", registry: true, laid: func(s *site) {
		old.others = httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: s.reg})
		configure(s, old, "key: "+keys+"/signing.key", "")
	}})["hq-a"]
	user := issue("--user", "alice")
	ctl := func(args ...string) {
		flags := []string{"--tls-cert", user + "/tls.crt", "--tls-key", user + "/tls.key", "--tls-ca", user + "/ca.crt", "--trust-domain", "example.com"}
		cmd := exec.Command(filepath.Join(binaries, "fanoutctl"), slices.Concat([]string{"--server", hq.fabric}, flags, args)...)
		cmd.Stderr = os.Stderr
		if err := cmd.Run(); err != nil {
			b.Logf("fanoutctl %v: %v", args, err)
		}
	}
	sites := []*site{hq}
	// step prints what each agent has used for something. Peaks are since its start.
	step := func(what string, do func()) {
		began, asked, before := time.Now(), old.requests.Load(), map[int]time.Duration{}
		for _, s := range sites {
			before[s.pid()] = s.cpuTime()
		}
		do()
		fmt.Printf("%s: %.2f s, %d requests to headquarters' registry\n", what, time.Since(began).Seconds(), old.requests.Load()-asked)
		for _, s := range sites {
			fmt.Printf("  %s: processor %.2f s; MiB resident %d, of it anonymous %d, peak %d\n", s.name, (s.cpuTime() - before[s.pid()]).Seconds(),
				s.memory("VmRSS")>>20, s.memory("RssAnon")>>20, s.peakMemory()>>20)
		}
	}
	ready := func(s *site, path string) {
		within(b, long, s.name+" ready", func() error {
			resp, err := http.Get("http://" + s.http + path)
			if err == nil && resp.Body.Close() == nil && resp.StatusCode != http.StatusOK {
				err = fmt.Errorf("status %d", resp.StatusCode)
			}
			return err
		})
	}
	join := func(parent *site, name, subscribe string, tags int) *site {
		s := prepareSite(b, parent, spec{name: name + "-a", group: parent.group + "/" + name})
		reg := harbortest.New(harbortest.Config{Knobs: harbortest.Knobs{Plain: true, Open: true, Sessions3: true}})
		b.Cleanup(reg.Close)
		configure(s, reg, "records: signed", "subscribe: "+subscribe)
		step(fmt.Sprintf("%s joins with %s", name, subscribe), func() {
			s.start()
			b.Cleanup(s.stop)
			sites = append(sites, s)
			within(b, long, "all tags", func() error {
				if n := len(reg.Tags()); n < tags {
					return fmt.Errorf("%d of %d", n, tags)
				}
				return nil
			})
			ready(s, "/readyz")
		})
		return s
	}

	hq.stop()
	saved := old.save(b, filepath.Join(hq.dir, "store"))
	old.state.Store(down)
	hq.start()
	ready(hq, "/healthz")
	step("restore", func() { ctl("catalog", "restore", saved) })
	step("the registry returns", func() { old.state.Store(filled); ready(hq, "/readyz") })
	cities := []*site{
		join(hq, "bj", `{repositories: ["old/0/**", "new/**"]}`, old.n/100),
		join(join(hq, "gd", "{keep: 1}", old.n/100), "sz", "{keep: 1}", old.n/100),
	}
	var slowest time.Duration
	deliver := func(ref string) {
		digest := push(b, hq, ref, image(b, 1<<10, 1))
		began := time.Now()
		for _, s := range cities {
			within(b, long, "delivery", func() error { return checkServes(b, s, ref, digest) })
		}
		slowest = max(slowest, time.Since(began))
	}
	for i := 0; b.Loop(); i++ {
		for _, s := range sites {
			step(s.name+" restarts", func() { s.stop(); s.start(); ready(s, "/readyz") })
			step("a push right after it", func() { deliver(fmt.Sprintf("new/%s:%d", s.name, i)) })
		}
	}
	ref := old.ref(old.n - 1)
	for _, args := range [][]string{
		{"tree"}, {"doctor"}, {"where", ref.String()}, {"where", "old/0/ap:1"}, {"images", ref.Repository},
		{"promote", ref.String(), "--as", "stable", "--dry-run"}, {"images"}, {"catalog", "save", saved + ".2"},
	} {
		step(strings.Join(args, " "), func() { ctl(args...) })
	}
	step("at rest", func() { time.Sleep(*restFor) })
	b.ReportMetric(slowest.Seconds(), "s/push")
	for _, s := range sites {
		b.ReportMetric(float64(s.peakMemory()>>20), "MiB-"+s.name)
		out, _ := exec.Command("sh", "-c", "cd "+s.dir+" && du -m store/*.db raft/raft.db raft/snapshots | xargs").Output()
		fmt.Printf("MiB on the disk of %s: %s", s.name, out)
	}
}

var restFor = flag.Duration("tags.rest", 0, "how long BenchmarkManyTags watches the agents at rest")

// oldImages is a registry that computes the images under old/ instead of storing them, and passes other requests on.
type oldImages struct {
	n        int
	others   http.Handler
	state    atomic.Int32
	requests atomic.Int64
}

// The states of oldImages.
const (
	_ = iota // it has none of the images yet
	down
	filled
)

const ociManifest = "application/vnd.oci.image.manifest.v1+json"

func (o *oldImages) ref(i int) catalog.Ref {
	return catalog.Ref{Repository: fmt.Sprintf("old/%d/app-%d", i/100%100, i/100), Tag: fmt.Sprintf("1.%d.0", i)}
}

// content returns the manifest, the configuration and the layer of an image.
func (o *oldImages) content(i int) [3]string {
	config, layer := fmt.Sprintf(`{"os":"linux","architecture":"amd64","comment":"%d"}`, i), fmt.Sprint("layer ", i)
	return [3]string{fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"config":{"mediaType":"application/vnd.oci.image.config.v1+json",`+
		`"digest":%q,"size":%d},"layers":[{"mediaType":"application/vnd.oci.image.layer.v1.tar","digest":%q,"size":%d}]}`,
		ociManifest, digestOf([]byte(config)), len(config), digestOf([]byte(layer)), len(layer)), config, layer}
}

var oldPath = regexp.MustCompile(`^/v2/old/\d+/app-(\d+)/(\w+)/(?:1\.(\d+)\.0|(.*))$`)

func (o *oldImages) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	o.requests.Add(1)
	m := oldPath.FindStringSubmatch(r.URL.Path)
	switch state := o.state.Load(); {
	case state == down:
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	case state == filled && r.URL.Path == "/v2/_catalog":
		var names []string
		for i := 0; i < o.n; i += 100 {
			names = append(names, o.ref(i).Repository)
		}
		slices.Sort(names)
		_ = json.NewEncoder(w).Encode(map[string]any{"repositories": names})
		return
	case state != filled || m == nil || m[2] == "referrers":
		o.others.ServeHTTP(w, r)
		return
	}
	repo, _ := strconv.Atoi(m[1])
	var tags []string
	for i := 100*repo + 99; i >= 100*repo; i-- {
		if m[2] == "tags" {
			tags = append(tags, o.ref(i).Tag)
		} else if m[3] == "" || m[3] == strconv.Itoa(i) {
			for k, body := range o.content(i) {
				if digest := digestOf([]byte(body)); m[3] != "" || digest == m[4] {
					w.Header().Set("Docker-Content-Digest", digest)
					w.Header().Set("Content-Type", []string{ociManifest, "application/octet-stream"}[min(k, 1)])
					http.ServeContent(w, r, "", time.Time{}, strings.NewReader(body))
					return
				}
			}
		}
	}
	if slices.Sort(tags); tags == nil {
		o.others.ServeHTTP(w, r)
		return
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"tags": tags})
}

// save writes a catalog of all images and returns its path. It also writes into a store that they were published.
func (o *oldImages) save(b *testing.B, dir string) string {
	const epoch = "0123456789abcdef0123456789abcdef"
	s, err := store.Open(store.Config{Dir: dir, NoSync: true})
	if err != nil {
		b.Fatal(err)
	}
	defer s.Close()
	m, at := catalog.New(), time.Now().Add(-time.Duration(o.n)*17*time.Second) // 5,000 pushes a day
	apply := func(c *catalogv1.Change) {
		cmd := &catalogv1.Command{Time: timestamppb.New(at), Actor: "webhook", Level: catalog.FeatureLevel, Changes: []*catalogv1.Change{c}}
		if err := m.Apply(cmd)[0].Err; err != nil {
			b.Fatal(err)
		}
	}
	apply(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: epoch}}})
	apply(&catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: catalog.FeatureLevel}}})
	for from := 0; from < o.n; from += 1000 {
		var refs []string
		states := map[string]store.RefState{}
		for i := from; i < from+1000; i++ {
			ref, manifest, revision := o.ref(i), o.content(i)[0], uint64(i+1)
			target := &catalogv1.Descriptor{MediaType: ociManifest, Digest: digestOf([]byte(manifest)), Size: int64(len(manifest))}
			at = at.Add(17 * time.Second)
			apply(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{Revision: revision,
				Repository: ref.Repository, Tag: ref.Tag, Target: target, Origin: "hq-a", PushedAt: timestamppb.New(at)}}})
			refs = append(refs, ref.String())
			states[ref.String()] = store.RefState{Base: target.Digest, BaseRevision: revision, Epoch: epoch, At: at}
		}
		if err := s.UpdateRefStates(refs, func(ref string, _ store.RefState, _ bool) (store.RefState, bool) { return states[ref], true }); err != nil {
			b.Fatal(err)
		}
	}
	file, err := os.Create(filepath.Join(b.TempDir(), "catalog"))
	if err == nil {
		defer file.Close()
		_, err = m.Snapshot().WriteTo(file)
	}
	if err != nil {
		b.Fatal(err)
	}
	return file.Name()
}
