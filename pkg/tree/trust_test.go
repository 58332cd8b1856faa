package tree_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/trust"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// altering returns server options that pass messages to children through s.alters.
func (s *site) altering() []grpc.ServerOption {
	if s.alters == nil {
		return nil
	}
	alter := func(m any) any {
		c := proto.Clone(m.(proto.Message))
		s.alters(c)
		return c
	}
	return []grpc.ServerOption{
		grpc.UnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
			resp, err := h(ctx, req)
			if err != nil {
				return nil, err
			}
			return alter(resp), nil
		}),
		grpc.StreamInterceptor(func(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, h grpc.StreamHandler) error {
			return h(srv, alteredStream{ss, alter})
		}),
	}
}

type alteredStream struct {
	grpc.ServerStream
	alter func(any) any
}

func (s alteredStream) SendMsg(m any) error { return s.ServerStream.SendMsg(s.alter(m)) }

func key(letter byte) ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{letter}, ed25519.SeedSize))
}

// keyFile is the file of a signing key, which is replaced at runtime.
type keyFile struct{ atomic.Pointer[[]byte] }

// write writes a file with the first key, and a list of all of them.
func (k *keyFile) write(t testing.TB, version uint64, letters ...byte) {
	t.Helper()
	d := &trust.Document{Version: version, Ends: time.Now().Add(time.Hour)}
	for _, l := range letters {
		d.Keys = append(d.Keys, key(l).Public().(ed25519.PublicKey))
	}
	signed, err := d.Sign(key('r'))
	if err != nil {
		t.Fatal(err)
	}
	file, err := trust.EncodePrivate(key(letters[0]), signed)
	if err != nil {
		t.Fatal(err)
	}
	k.Store(&file)
}

func (k *keyFile) read() (*trust.Signer, []byte, error) {
	s, signed, _, err := trust.DecodeSigning(roots, *k.Load())
	return s, signed, err
}

var roots = []ed25519.PublicKey{key('r').Public().(ed25519.PublicKey)}

// signedFabric has three tiers. Headquarters signs, and the city requires it.
func signedFabric(t testing.TB, file *keyFile) (hq, gd, sz *site) {
	f := newFabric(t)
	hq = f.group("hq", []string{"hq-a"})[0]
	gd = f.group("hq/gd", []string{"gd-a"}, "hq-a")[0]
	sz = f.group("hq/gd/sz", []string{"sz-a"}, "gd-a")[0]
	for _, s := range f.sites {
		s.cfg.Timeouts.Newest = 3 * time.Second
	}
	hq.cfg.Trust = tree.Trust{Roots: roots, Signing: file.read}
	sz.cfg.Trust = tree.Trust{Roots: roots, Signed: true}
	return hq, gd, sz
}

// check returns whether a site may apply a ref; an error if the ref is not there.
func (s *site) check(repo, tag string) error {
	rec, ok := s.node.Catalog().Get(catalog.Ref{Repository: repo, Tag: tag})
	if !ok {
		return errors.New("not received")
	}
	return s.node.CheckRecord(rec)
}

// TestTrust_AlteredRecord: a province that changes a record on its way can't make its city apply it. Once the
// province works again, the city gets the record of headquarters without a new push.
func TestTrust_AlteredRecord(t *testing.T) { inWorld(t, testTrustAlteredRecord) }

func testTrustAlteredRecord(t *testing.T) {
	file := &keyFile{}
	file.write(t, 1, 'k')
	hq, gd, sz := signedFabric(t, file)
	var honest atomic.Bool
	gd.alters = func(m proto.Message) {
		var records []*catalogv1.Record
		switch m := m.(type) {
		case *treev1.AttachResponse:
			records = m.GetRecords().GetRecords()
		case *treev1.GetRecordsResponse:
			records = m.GetRecords()
		}
		for _, rec := range records {
			if rec.Tag == "v1" && !honest.Load() {
				rec.Target.Digest = digest("evil")
			}
		}
	}
	hq.f.start("hq-a", "gd-a", "sz-a")
	founded(t, hq)
	hq.publish("app", "v1", "good")
	revision := hq.publish("app", "v2", "good")
	until(t, "the city has both records", func() bool { return sz.position().GetRevision() >= revision })
	if !sz.shows("app", "v1", "evil") {
		t.Fatal("the province did not alter the record")
	}
	if err := sz.check("app", "v1"); !errors.Is(err, trust.ErrForged) {
		t.Errorf("the altered record: %v", err)
	}
	if err := sz.check("app", "v2"); err != nil {
		t.Errorf("the other record: %v", err)
	}
	if rec, _ := hq.node.Catalog().Get(catalog.Ref{Repository: "app", Tag: "v1"}); rec.GetSignature() != nil {
		t.Error("headquarters stored a signature")
	}
	honest.Store(true)
	until(t, "the city has the record of headquarters", func() bool {
		return sz.shows("app", "v1", "good") && sz.check("app", "v1") == nil
	})
}

// TestTrust_SignedLater: records from before headquarters signed, and those that came through an older agent, are
// signed later without a push.
func TestTrust_SignedLater(t *testing.T) { inWorld(t, testTrustSignedLater) }

func testTrustSignedLater(t *testing.T) {
	file := &keyFile{}
	file.write(t, 1, 'k')
	hq, gd, sz := signedFabric(t, file)
	signing := hq.cfg.Trust
	hq.cfg.Trust = tree.Trust{}
	var upgraded atomic.Bool
	gd.alters = func(m proto.Message) { // an older agent does not know the new fields
		if r, ok := m.(*treev1.AttachResponse); ok && !upgraded.Load() {
			if h := r.GetHeartbeat(); h != nil {
				h.Trust = nil
			}
			for _, rec := range r.GetRecords().GetRecords() {
				rec.Signature = nil
			}
		}
	}
	hq.f.start("hq-a", "gd-a", "sz-a")
	founded(t, hq)
	hq.publish("app", "v1", "good")
	until(t, "the record arrives", func() bool { return sz.shows("app", "v1", "good") })
	if err := sz.check("app", "v1"); !errors.Is(err, trust.ErrUnsigned) {
		t.Errorf("before headquarters signs: %v", err)
	}
	hq.kill()
	hq.cfg.Trust = signing
	hq.start()
	hq.publish("app", "v2", "good")
	until(t, "the second record arrives", func() bool { return sz.shows("app", "v2", "good") })
	if err := sz.check("app", "v2"); !errors.Is(err, trust.ErrUnsigned) {
		t.Errorf("through an older agent: %v", err)
	}
	upgraded.Store(true)
	gd.cut()
	gd.kill()
	gd.start()
	until(t, "both records are signed", func() bool {
		return sz.check("app", "v1") == nil && sz.check("app", "v2") == nil
	})
}

// TestTrust_KeyChange replaces the signing key while pushes go on.
func TestTrust_KeyChange(t *testing.T) { inWorld(t, testTrustKeyChange) }

func testTrustKeyChange(t *testing.T) {
	file := &keyFile{}
	file.write(t, 1, 'k')
	hq, _, sz := signedFabric(t, file)
	var lists atomic.Value // versions of the lists that headquarters reported
	lists.Store("")
	hq.cfg.Trust.Replaced = func(s *trust.Signer, d *trust.Document) {
		lists.Store(fmt.Sprintf("%v%d%t ", lists.Load(), d.Version, d.Names(s.ID())))
	}
	hq.f.start("hq-a", "gd-a", "sz-a")
	founded(t, hq)
	n := 0
	push := func() {
		n++
		hq.publish("app", fmt.Sprint(n), "image")
	}
	signedWith := func(letter byte) func() bool {
		return func() bool {
			push()
			rec, _ := sz.node.Catalog().Get(catalog.Ref{Repository: "app", Tag: "1"})
			return rec.GetSignature().GetKeyId() == trust.KeyID(key(letter).Public().(ed25519.PublicKey)) &&
				sz.node.CheckRecord(rec) == nil
		}
	}
	until(t, "the first record is signed with the old key", signedWith('k'))
	file.write(t, 2, 'n', 'k')
	newest := func() bool {
		push()
		rec, _ := sz.node.Catalog().Get(catalog.Ref{Repository: "app", Tag: fmt.Sprint(n - 1)})
		return rec.GetSignature().GetKeyId() == trust.KeyID(key('n').Public().(ed25519.PublicKey))
	}
	until(t, "new records are signed with the new key", newest)
	file.write(t, 3, 'n')
	until(t, "the first record is signed again", signedWith('n'))
	until(t, "the city can verify all", func() bool {
		for i := 1; i <= n; i++ {
			if sz.check("app", fmt.Sprint(i)) != nil {
				return false
			}
		}
		return true
	})
	hq.kill()
	hq.start()
	until(t, "headquarters signs after a restart", newest)
	if got := lists.Load(); got != "1true 2true 3true " {
		t.Errorf("headquarters reported the lists %s", got)
	}
}

// TestTrust_VerifiedOnce: after a restart a group verifies only the records that are new.
func TestTrust_VerifiedOnce(t *testing.T) { inWorld(t, testTrustVerifiedOnce) }

func testTrustVerifiedOnce(t *testing.T) {
	if n := verifiedAfterRestart(t, 1000, 500); n == 0 || n > 1000 {
		t.Errorf("the city has verified %d of 1501 records after its restart", n)
	}
}

// verifiedAfterRestart returns how many signatures a city verifies after a restart and one more push. Before that, it
// has got many records at once, and then some recent ones.
func verifiedAfterRestart(t testing.TB, many, recent int) int {
	file := &keyFile{}
	file.write(t, 1, 'k')
	hq, _, sz := signedFabric(t, file)
	hq.f.start("hq-a", "gd-a")
	founded(t, hq)
	verified := func() {
		until(t, "the city has verified all", func() bool { return sz.node.VerifiedThrough() == hq.position().GetRevision() })
	}
	hq.publishTags("old", many)
	sz.start()
	verified()
	hq.publishTags("recent", recent)
	verified()
	sz.kill()
	sz.start()
	hq.publish("app", "new", "image")
	verified()
	return sz.node.Verified()
}

// TestTrust_Withheld: a province that passes on nothing new is noticed.
func TestTrust_Withheld(t *testing.T) { inWorld(t, testTrustWithheld) }

func testTrustWithheld(t *testing.T) {
	file := &keyFile{}
	file.write(t, 1, 'k')
	hq, gd, sz := signedFabric(t, file)
	var withholds atomic.Bool
	gd.alters = func(m proto.Message) {
		if r, ok := m.(*treev1.AttachResponse); ok && withholds.Load() && r.GetHeartbeat() != nil {
			r.GetHeartbeat().Trust = nil
		}
	}
	hq.f.start("hq-a", "gd-a", "sz-a")
	founded(t, hq)
	hq.publish("app", "v1", "good")
	until(t, "the record can be verified", func() bool { return sz.check("app", "v1") == nil })
	reason := func() string { return groupOf(sz.node.Health(), "hq/gd/sz").GetReason() }
	if has(reason(), "withheld") {
		t.Errorf("too early: %s", reason())
	}
	withholds.Store(true)
	until(t, "the city reports it", func() bool { return has(reason(), "withheld: hq/gd ") })
	withholds.Store(false)
	until(t, "the city reports it no longer", func() bool { return !has(reason(), "withheld") })
}

// TestTrust_Access: a table of who may do what that a province changed is not stored.
func TestTrust_Access(t *testing.T) { inWorld(t, testTrustAccess) }

func testTrustAccess(t *testing.T) {
	file := &keyFile{}
	file.write(t, 1, 'k')
	hq, gd, sz := signedFabric(t, file)
	var honest atomic.Bool
	gd.alters = func(m proto.Message) {
		if r, ok := m.(*treev1.AttachResponse); ok && !honest.Load() {
			for _, b := range r.GetHeartbeat().GetAccess().GetBindings() {
				b.Users = []string{"mallory"}
			}
		}
	}
	hq.f.start("hq-a", "gd-a", "sz-a")
	founded(t, hq)
	level(t, []*site{hq}, catalog.FeatureLevel)
	set := func(role string) {
		if _, err := hq.node.Propose(t.Context(), "alice", &catalogv1.Change{Kind: &catalogv1.Change_SetAccess{
			SetAccess: &catalogv1.SetAccess{Access: &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{
				{Role: role, Users: []string{"alice"}}}}}}}); err != nil {
			t.Fatal(err)
		}
	}
	set("admin")
	until(t, "the province has the table", func() bool { return gd.node.Catalog().Access().GetVersion() == 1 })
	hq.publish("app", "v1", "good")
	until(t, "the record arrives after it", func() bool { return sz.check("app", "v1") == nil })
	if a := sz.node.Catalog().Access(); a.GetVersion() != 0 {
		t.Errorf("the city stored %v", a)
	}
	honest.Store(true)
	set("viewer")
	until(t, "the city has the true table", func() bool {
		b := sz.node.Catalog().Access().GetBindings()
		return len(b) == 1 && b[0].GetUsers()[0] == "alice"
	})
}

// TestTrust_GroupConfigs: a province can neither change the settings that headquarters gives to its city, nor leave them out.
func TestTrust_GroupConfigs(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		file := &keyFile{}
		file.write(t, 1, 'k')
		hq, gd, sz := signedFabric(t, file)
		var alter atomic.Pointer[func(*catalogv1.Access)]
		gd.alters = func(m proto.Message) {
			if r, ok := m.(*treev1.AttachResponse); ok && alter.Load() != nil && r.GetHeartbeat().GetAccess() != nil {
				(*alter.Load())(r.GetHeartbeat().GetAccess())
			}
		}
		hq.f.start("hq-a", "gd-a", "sz-a")
		founded(t, hq)
		level(t, []*site{hq}, catalog.FeatureLevel)
		named := func(name string) *catalogv1.Change {
			c, _ := catalog.GroupConfigsChange(&catalogv1.GroupConfigs{Configs: []*catalogv1.GroupConfig{{Name: name}}})
			return c
		}
		has := func(s *site, name string) bool {
			all := s.node.Catalog().GroupConfigs().GetConfigs()
			return len(all) == 1 && all[0].GetName() == name
		}
		set := func(name string, at *site) {
			if _, err := hq.node.Propose(t.Context(), "alice", named(name)); err != nil {
				t.Fatal(err)
			}
			until(t, "the settings arrive", func() bool { return has(at, name) })
		}
		set("first", sz)
		for name, f := range map[string]func(*catalogv1.Access){
			"changed":  func(a *catalogv1.Access) { a.GroupConfigs = named("forged").GetSetGroupConfigs().GetConfigs() },
			"left-out": func(a *catalogv1.Access) { a.GroupConfigs, a.Signature.GroupConfigs = nil, nil },
		} {
			alter.Store(&f)
			set(name, gd)
			time.Sleep(time.Minute)
			if !has(sz, "first") {
				t.Errorf("%s: the city stored %v", name, sz.node.Catalog().GroupConfigs())
			}
		}
		alter.Store(nil)
		set("last", sz)
	})
}
