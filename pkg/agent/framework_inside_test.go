// This file has live and runTree, for tests that look at the parts inside an agent.

package agent

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	"github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// live is a running agent, seen from inside.
type live struct {
	*Agent
	t   testing.TB
	reg string // HOST:PORT of its registry
}

// inside returns the view from inside the agent that runs now.
func (s *site) inside() *live { return &live{Agent: s.agent, t: s.t, reg: s.addr(5000)} }

// runTree starts one site in each group, parents first, and returns them by group. A site whose group has a
// gate uses the registry behind it; the others have embedded ones. Below headquarters, these collect
// garbage soon, but not so soon that a slow push suffers.
func runTree(t testing.TB, gates map[string]*gate, groups ...string) map[string]*live {
	return runTreeWith(t, gates, nil, groups...)
}

// runTreeWith is runTree with further lines in the configuration of some groups.
func runTreeWith(t testing.TB, gates map[string]*gate, lines map[string]string, groups ...string) map[string]*live {
	var specs []spec
	for i, group := range groups {
		sp := spec{name: fmt.Sprint("s", i), group: group, atHome: true, extra: lines[group] + "\n"}
		sp.prepare = func(a *Agent) { a.publisher.Webhooks.Accept(time.Now()) } // as if each registry sent notifications
		if g := gates[group]; g != nil {
			sp.extra += fmt.Sprintf("registry: %s\n", cmp.Or(g.config, fmt.Sprintf("{type: oci, url: %q}", g.url)))
		} else if group != "hq" {
			sp.keys = ", gc: {interval: 1s, grace: 3s}"
		}
		specs = append(specs, sp)
	}
	sites, out := prepareSites(t, specs...), map[string]*live{}
	for _, sp := range specs {
		s := sites[sp.name]
		s.start()
		out[s.group] = s.inside()
		if g := gates[s.group]; g != nil {
			out[s.group].reg = strings.TrimPrefix(g.url, "http://")
		}
	}
	for _, group := range groups {
		until(t, group+" has a catalog", func() bool { return out[group].Node.Catalog().Position().GetEpoch() != "" })
	}
	time.Sleep(time.Second) // for the first reports and rosters
	return out
}

// push pushes a new image to this site's registry, and returns its digest.
func (l *live) push(ref string) string {
	l.t.Helper()
	tick(l.t)
	img, err := random.Image(4096, 3)
	must(l.t, err)
	r, err := name.ParseReference(l.reg+"/"+ref, name.Insecure)
	must(l.t, err)
	must(l.t, remote.Write(r, img, viaTestNetwork(l.t)))
	d, err := img.Digest()
	must(l.t, err)
	if l.Embedded == nil {
		l.queue.Add(queue.Key{Repository: refOf(ref).Repository, Tag: refOf(ref).Tag})
	}
	tick(l.t) // so that what follows does not race with the agent's worker
	return d.String()
}

func refOf(ref string) catalog.Ref {
	repo, tag, err := registry.ParseRef(ref)
	if err != nil {
		panic(err)
	}
	return catalog.Ref{Repository: repo, Tag: tag}
}

// servedDigest returns the digest of a ref in this site's registry; empty: it does not exist.
func (l *live) servedDigest(ref string) string {
	l.t.Helper()
	d, err := l.tryServedDigest(ref)
	must(l.t, err)
	return d
}

// tryServedDigest is servedDigest for a registry that may refuse the question for now.
func (l *live) tryServedDigest(ref string) (string, error) {
	d, err := l.registry.Observe(context.Background(), refOf(ref))
	if errors.Is(err, registry.ErrProxyCache) {
		return "", nil
	}
	return d, err
}

func (l *live) waitServes(ref, digest string) {
	l.t.Helper()
	eventually(l.t, l.Config.Group+" shows "+ref, func() error {
		if d, err := l.tryServedDigest(ref); err != nil || d != digest {
			p, _ := l.refs.AllPending()
			return fmt.Errorf("it shows %q (error %v), want %q; pending: %v", d, err, digest, p[ref])
		}
		return nil
	})
}

// waitRefState waits until this site reports a state of a ref; empty: the ref is not pending.
func (l *live) waitRefState(ref, state string, words ...string) {
	l.t.Helper()
	eventually(l.t, l.Config.Group+" reports "+ref+" as "+state, func() error {
		all, _ := l.refs.AllPending()
		p := all[ref]
		if p.GetState() != state {
			return fmt.Errorf("it reports %v", p)
		}
		for _, w := range words {
			if !strings.Contains(p.GetReason(), w) {
				return fmt.Errorf("it reports %q, without %q", p.GetReason(), w)
			}
		}
		return nil
	})
}

// checkComplete returns an error unless the registry has everything below a digest.
func (l *live) checkComplete(repo, digest string) error {
	ctx := context.Background()
	m, err := l.Registry.Manifest(ctx, repo, digest)
	if err != nil {
		return err
	}
	c, err := registry.Collect(ctx, func(ctx context.Context, d string) (registry.Manifest, error) {
		return l.Registry.Manifest(ctx, repo, d)
	},
		&catalogv1.Descriptor{MediaType: m.MediaType, Digest: digest, Size: int64(len(m.Content))})
	if err != nil {
		return err
	}
	for _, b := range c.Blobs {
		if _, err := l.Registry.StatBlob(ctx, repo, b.GetDigest()); err != nil {
			return err
		}
	}
	return nil
}

func (l *live) propose(c *catalogv1.Change) error {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	results, err := l.Node.Propose(ctx, "user/test", c)
	must(l.t, err)
	return results[0].Err
}

func (l *live) mustPropose(c *catalogv1.Change) {
	l.t.Helper()
	must(l.t, l.propose(c))
}

// retryFailed makes a site try a ref again as soon as headquarters knows that the last attempt failed.
// Otherwise the test would wait longer after each attempt.
func (l *live) retryFailed(hq *live, ref string) {
	p := l.refs.Pending(refOf(ref))
	if known := hq.Node.Health(refOf(ref)).Pending(l.Config.Site, refOf(ref)); p.GetState() == "failed" &&
		known.GetState() == "failed" && known.GetAttempts() == p.GetAttempts() {
		l.queue.Add(queue.Key{Repository: refOf(ref).Repository, Tag: refOf(ref).Tag})
	}
}

func (l *live) waitHeld(ref, digest string) {
	l.t.Helper()
	repo := refOf(ref).Repository
	eventually(l.t, l.Config.Group+" holds "+ref, func() error {
		if held := l.servedDigest(repo + ":" + local.HoldTag(digest)); held != digest {
			return fmt.Errorf("the hold shows %q", held)
		}
		return l.checkComplete(repo, digest)
	})
}

// meanRetryPause waits until two attempts of a ref have failed, and returns the mean time between them.
func (l *live) meanRetryPause(ref, cause string) time.Duration {
	l.t.Helper()
	failed := func(attempts uint32) (p *treev1.PendingRef) {
		l.t.Helper()
		eventually(l.t, "the site reports "+cause, func() error {
			p = l.refs.NextWork(refOf(ref))
			if p.GetTrouble().GetCause() != cause || p.GetAttempts() < attempts || p.GetNextAttempt() == nil {
				return fmt.Errorf("pending: %v", p)
			}
			return nil
		})
		return p
	}
	first := failed(reconciler.ChangedFailureThreshold)
	next := failed(first.GetAttempts() + 1)
	passed := next.GetNextAttempt().AsTime().Sub(first.GetNextAttempt().AsTime())
	return passed / time.Duration(next.GetAttempts()-first.GetAttempts())
}

func (l *live) putBlob(repo string, content []byte) {
	l.t.Helper()
	r, err := name.NewRepository(l.reg+"/"+repo, name.Insecure)
	must(l.t, err)
	must(l.t, remote.WriteLayer(r, static.NewLayer(content, "text/plain"), viaTestNetwork(l.t)))
}

// waitBlob waits until this site's registry has a blob.
func (l *live) waitBlob(repo, digest string) {
	l.t.Helper()
	eventually(l.t, l.Config.Group+" has a blob", func() error {
		_, err := l.Registry.StatBlob(l.t.Context(), repo, digest)
		return err
	})
}

// putRaw puts a manifest into this site's registry, and returns its digest.
func (l *live) putRaw(repo, tag, mediaType string, manifest map[string]any) string {
	l.t.Helper()
	manifest["schemaVersion"], manifest["mediaType"] = 2, mediaType
	content, err := json.Marshal(manifest)
	must(l.t, err)
	digest := registry.DigestOf(content)
	l.request(http.MethodPut, "/v2/"+repo+"/manifests/"+cmp.Or(tag, digest), mediaType, content)
	return digest
}

// request asks this site's registry, which must agree.
func (l *live) request(method, path, contentType string, body []byte) {
	l.t.Helper()
	tick(l.t)
	req, err := http.NewRequestWithContext(l.t.Context(), method, "http://"+l.reg+path, bytes.NewReader(body))
	must(l.t, err)
	req.Header.Set("Content-Type", contentType)
	resp, err := httpClient(l.t).Do(req)
	must(l.t, err)
	defer resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		l.t.Fatalf("%s %s: %s", method, path, resp.Status)
	}
}

func (l *live) recordOf(ref string) *catalogv1.Record {
	_, rec := l.desired.Record(refOf(ref))
	return rec
}

// putArtifact pushes layers and a manifest with them to this site's registry, and returns its descriptor.
// more is added to the manifest's fields.
func (l *live) putArtifact(repo, tag string, more map[string]any, layers ...layer) *catalogv1.Descriptor {
	l.t.Helper()
	r, err := name.NewRepository(l.reg+"/"+repo, name.Insecure)
	must(l.t, err)
	desc := func(x layer) map[string]any {
		must(l.t, remote.WriteLayer(r, static.NewLayer(x.content, "text/plain"), viaTestNetwork(l.t)))
		return map[string]any{"mediaType": "text/plain", "digest": registry.DigestOf(x.content), "size": x.size}
	}
	m := map[string]any{
		"schemaVersion": 2, "mediaType": registry.MediaTypeOCIManifest, "artifactType": "text/example",
		"config": desc(layerWithRightSize([]byte("{}"))),
	}
	list := []any{}
	for _, x := range layers {
		list = append(list, desc(x))
	}
	m["layers"] = list
	for k, v := range more {
		m[k] = v
	}
	content, err := json.Marshal(m)
	must(l.t, err)
	digest := registry.DigestOf(content)
	var ref name.Reference = r.Digest(digest)
	if tag != "" {
		ref = r.Tag(tag)
	}
	must(l.t, remote.Put(ref, rawManifest(content), viaTestNetwork(l.t)))
	return &catalogv1.Descriptor{MediaType: registry.MediaTypeOCIManifest, Digest: digest, Size: int64(len(content))}
}

// publishUnchecked publishes what is in headquarters' registry without a check, as an earlier version did.
func (l *live) publishUnchecked(ref string, target *catalogv1.Descriptor, referrers ...*catalogv1.Descriptor) {
	l.t.Helper()
	l.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
		Repository: refOf(ref).Repository, Tag: refOf(ref).Tag, Target: target, Referrers: referrers, PushedAt: timestamppb.Now(),
	}}})
}

// pushBroken pushes a manifest that headquarters can't publish, and returns its digest. It has a wrong size
// for a layer.
func (l *live) pushBroken(ref string) string {
	l.t.Helper()
	to, err := name.ParseReference(l.reg+"/"+ref, name.Insecure)
	must(l.t, err)
	blob := []byte("{}")
	if _, err := l.Registry.PushBlob(context.Background(), refOf(ref).Repository, registry.DigestOf(blob), local.InMemory(blob)); err != nil {
		l.t.Fatal(err)
	}
	layer := fmt.Sprintf(`{"mediaType":"application/vnd.oci.image.layer.v1.tar","digest":%q,"size":7}`, registry.DigestOf(blob))
	m := raw(fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"config":{"mediaType":"application/vnd.oci.empty.v1+json","digest":%q,"size":2},"layers":[%s]}`,
		types.OCIManifestSchema1, registry.DigestOf(blob), layer))
	must(l.t, remote.Put(to, m, viaTestNetwork(l.t)))
	if l.Embedded == nil {
		l.queue.Add(queue.Key{Repository: refOf(ref).Repository, Tag: refOf(ref).Tag})
	}
	return registry.DigestOf(m)
}

func (l *live) whereIs(ref string) (*adminv1.WhereResponse, error) {
	s := &whereStream{}
	err := l.admin.Where(&adminv1.WhereRequest{Ref: ref}, s)
	return s.got, err
}

// checkHidden returns an error if a status suggests that headquarters' registry has the ref as in the catalog,
// although it differs.
func (l *live) checkHidden(ref string) error {
	l.t.Helper()
	shown := l.servedDigest(ref)
	_, rec := l.desired.Record(refOf(ref))
	if shown == catalog.TagDigest(rec) {
		return fmt.Errorf("the registry does not differ from the catalog: %q", shown)
	}
	m := l.overview.Tree("").GetGroups()[0].GetMembers()[0]
	text := view.TreeOf(l.overview.Tree("")).Text(view.Style{})
	if m.GetState() == "synced" && !strings.Contains(text, ref+" at "+m.GetSite()) &&
		!strings.Contains(text, ref+" deleted at "+m.GetSite()) {
		return fmt.Errorf("tree does not name it:\n%s", text)
	}
	w, err := l.whereIs(ref)
	if rec == nil {
		if !strings.Contains(status.Convert(err).Message(), "is not published") {
			return fmt.Errorf("where reports %v, %v", w, err)
		}
		return nil
	}
	if err != nil {
		return err
	}
	for _, s := range w.GetSites() {
		if s.GetSite() == m.GetSite() && (s.GetState() == "delivered" || s.GetDigest() != shown || s.GetReason() == "") {
			return fmt.Errorf("where reports %v", s)
		}
	}
	why := l.why(ref, m.GetSite())
	if why.GetState() == "delivered" {
		return fmt.Errorf("why reports %v", why)
	}
	return nil
}

// putIndex pushes an index with n children of about the given size each, and returns its digest and the
// size of all manifests.
func (l *live) putIndex(ref string, n, size int) (digest string, total int) {
	l.t.Helper()
	repo := refOf(ref).Repository
	r, err := name.NewRepository(l.reg+"/"+repo, name.Insecure)
	must(l.t, err)
	index := map[string]any{"schemaVersion": 2, "mediaType": registry.MediaTypeOCIIndex}
	var children []any
	for i := range n {
		d := l.putArtifact(repo, "", map[string]any{"annotations": map[string]string{"n": fmt.Sprint(i),
			"words": strings.Repeat("x", size)}}, layerWithRightSize([]byte("layer")))
		children = append(children, map[string]any{"mediaType": d.GetMediaType(), "digest": d.GetDigest(), "size": d.GetSize()})
		total += int(d.GetSize())
	}
	index["manifests"] = children
	content, err := json.Marshal(index)
	must(l.t, err)
	must(l.t, remote.Put(r.Tag(refOf(ref).Tag), rawIndex(content), viaTestNetwork(l.t)))
	return registry.DigestOf(content), total + len(content)
}

// stateAt returns the state of a ref at a site, as this root reports it.
func (l *live) stateAt(ref, site string) *adminv1.SiteRef {
	view := l.Node.Health(refOf(ref))
	raw, _ := l.desired.Record(refOf(ref))
	if h := overview.FindSite(view, site); h != nil && raw != nil {
		return l.overview.SiteRef(view, h, refOf(ref), raw)
	}
	return nil
}

func (l *live) reportsAt(ref, site, state string) {
	l.t.Helper()
	eventually(l.t, ref+" is "+state+" at "+site, func() error {
		if s := l.stateAt(ref, site); s.GetState() != state {
			return fmt.Errorf("it is %v", s)
		}
		return nil
	})
}

// sumMetric returns the sum of a counter or gauge over the series whose first label has a value, or over all series
// if value is empty.
func (l *live) sumMetric(name, value string) (sum int64) {
	l.t.Helper()
	families, err := l.Metrics.Gather()
	must(l.t, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == name && (value == "" || m.GetLabel()[0].GetValue() == value) {
				sum += int64(m.GetCounter().GetValue() + m.GetGauge().GetValue())
			}
		}
	}
	return sum
}

// putReferrer puts a referrer of a manifest into this site's registry, and lists it in the fallback tag.
func (l *live) putReferrer(repo string, subject *catalogv1.Descriptor, layers ...layer) string {
	l.t.Helper()
	d := l.putArtifact(repo, "", map[string]any{"subject": map[string]any{
		"mediaType": subject.GetMediaType(), "digest": subject.GetDigest(), "size": subject.GetSize(),
	}}, layers...)
	return d.GetDigest()
}

// waitReferrers waits until a site lists referrers of a manifest.
func (l *live) waitReferrers(repo, subject string, referrers ...string) {
	l.t.Helper()
	eventually(l.t, l.Config.Group+" lists the referrers of "+subject, func() error {
		list, err := l.Registry.Referrers(l.t.Context(), repo, subject)
		if err != nil {
			return err
		}
		has := map[string]bool{}
		for _, d := range list {
			has[d.GetDigest()] = true
		}
		for _, d := range referrers {
			if !has[d] {
				return fmt.Errorf("it lists %v, without %s", list, d)
			}
			if err := l.checkComplete(repo, d); err != nil {
				return err
			}
		}
		return nil
	})
}

// pushVersion pushes an image that names its version and when it was built.
func (l *live) pushVersion(ref, version string, created time.Time) string {
	l.t.Helper()
	tick(l.t)
	img, err := random.Image(1024, 1)
	if err == nil {
		img, err = mutate.Config(img, v1.Config{Labels: map[string]string{"org.opencontainers.image.version": version}})
	}
	if err == nil {
		img, err = mutate.CreatedAt(img, v1.Time{Time: created})
	}
	must(l.t, err)
	to, err := name.ParseReference(l.reg+"/"+ref, name.Insecure)
	if err == nil {
		err = remote.Write(to, img, viaTestNetwork(l.t))
	}
	digest, digestErr := img.Digest()
	must(l.t, errors.Join(err, digestErr))
	eventually(l.t, ref+" is published", func() error {
		if rec, _ := l.Node.Catalog().Get(refOf(ref)); catalog.ShownBy(rec, l.Config.Group) != digest.String() {
			return fmt.Errorf("the catalog has %v", rec)
		}
		return nil
	})
	return digest.String()
}

// putSHA512 pushes content to this site's registry under its SHA-512, and returns a descriptor with it.
func (l *live) putSHA512(repo string, content []byte) map[string]any {
	l.t.Helper()
	digest := digests.Of(content, "sha512:")
	if _, err := l.Registry.PushBlob(l.t.Context(), repo, digest, registrytest.Whole(content)); err != nil {
		l.t.Fatal(err)
	}
	return map[string]any{"mediaType": "text/plain", "digest": digest, "size": len(content)}
}

// runVerify returns the result of a verify, and its differences.
func (l *live) runVerify() (done *adminv1.VerifyDone, diffs []*adminv1.Difference) {
	l.t.Helper()
	err := l.auditor.Verify(l.t.Context(), &adminv1.VerifyRequest{}, "local", func(m *adminv1.VerifyResponse) error {
		if d := m.GetDifference(); d != nil {
			diffs = append(diffs, d)
		}
		if d := m.GetDone(); d != nil {
			done = d
		}
		return nil
	})
	must(l.t, err)
	return done, diffs
}

func (l *live) why(ref, site string) *adminv1.WhyResponse {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	w, err := l.admin.Why(ctx, &adminv1.WhyRequest{Ref: ref, Site: site})
	must(l.t, err)
	return w
}

// whyPublished asks when headquarters has completed a push. It still counts as being published for a moment
// after it is in the catalog.
func (l *live) whyPublished(ref, site string) (w *adminv1.WhyResponse) {
	l.t.Helper()
	eventually(l.t, ref+" is published", func() error {
		if w = l.why(ref, site); w.GetHops()[0].GetState() == refs.Unpublished {
			return fmt.Errorf("%v", w.GetHops()[0])
		}
		return nil
	})
	return w
}

// leastPause is the shortest wait after ChangedFailureThreshold attempts that met ErrChanged.
const leastPause = reconciler.ChangedFirstWait << (reconciler.ChangedFailureThreshold - reconciler.ChangedImmediateRetries) / 2

// foreignLayer is a descriptor of a layer that names a URL.
func foreignLayer(content []byte) map[string]any {
	return map[string]any{
		"mediaType": "application/vnd.oci.image.layer.nondistributable.v1.tar", "digest": registry.DigestOf(content), "size": len(content),
		"urls": []string{"https://example.com/layer"},
	}
}

// layer is content that a manifest names with some size.
type layer struct {
	content []byte
	size    int
}

func layerWithRightSize(content []byte) layer { return layer{content, len(content)} }

type rawManifest []byte

func (m rawManifest) RawManifest() ([]byte, error) { return m, nil }

func (m rawManifest) MediaType() (types.MediaType, error) { return types.OCIManifestSchema1, nil }

// raw is the content of a manifest.
type raw []byte

func (m raw) RawManifest() ([]byte, error) { return m, nil }

func (m raw) MediaType() (types.MediaType, error) { return types.OCIManifestSchema1, nil }

// whereStream stores the last response.
type whereStream struct {
	grpc.ServerStream
	got *adminv1.WhereResponse
}

func (s *whereStream) Context() context.Context { return context.Background() }

func (s *whereStream) Send(w *adminv1.WhereResponse) error { s.got = w; return nil }

func whereText(w *adminv1.WhereResponse) string { return view.WhereOf(w).Text(view.Style{}) }

type rawIndex []byte

func (m rawIndex) RawManifest() ([]byte, error) { return m, nil }

func (m rawIndex) MediaType() (types.MediaType, error) { return types.OCIImageIndex, nil }
