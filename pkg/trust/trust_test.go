package trust_test

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

var now = time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)

// key returns the same key for the same letter.
func key(letter byte) ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{letter}, ed25519.SeedSize))
}

func public(letter byte) ed25519.PublicKey { return key(letter).Public().(ed25519.PublicKey) }

func document(version uint64, letters ...byte) *trust.Document {
	d := &trust.Document{Version: version, Ends: now.Add(time.Hour)}
	for _, l := range letters {
		d.Keys = append(d.Keys, public(l))
	}
	return d
}

func descriptor(name string) *catalogv1.Descriptor {
	return &catalogv1.Descriptor{MediaType: "m", Digest: "sha256:" + name, Size: 3, ArtifactType: "a"}
}

func record() *catalogv1.Record {
	return &catalogv1.Record{
		Repository: "app", Tag: "v1", Target: descriptor("base"), Referrers: []*catalogv1.Descriptor{descriptor("s")},
		Revision: 7, PublishedAt: timestamppb.New(now), PublishedBy: "ann", Origin: "hq-a",
		PushedAt: timestamppb.New(now), Deleted: true, History: []string{"sha256:old"}, Sum: []byte("sum"),
		Traceparent: "t", RemovalTraceparent: "r", MaxFreeze: durationpb.New(time.Hour),
		Releases: []*catalogv1.Release{
			{Target: descriptor("A"), Referrers: []*catalogv1.Descriptor{descriptor("s")},
				Groups: []string{"hq/gd", "hq/gd/sz"}, Rollout: "r1", Traceparent: "t"},
			{Target: descriptor("B"), Groups: []string{"hq/gd/fs"}, Rollout: "r2"},
		},
	}
}

func signed(rec *catalogv1.Record) *catalogv1.Record {
	return catalog.WithSignature(rec, trust.NewSigner(key('k')).SignRecord(rec, "e"))
}

// TestVerifyRecord_Groups: a signature stays valid when the groups on the way leave out what is not below them.
func TestVerifyRecord_Groups(t *testing.T) {
	t.Parallel()
	d, rec := document(1, 'k'), signed(record())
	for _, group := range []string{"hq/gd", "hq/gd/sz", "hq/gd/fs", "hq/gd/other"} {
		if err := d.VerifyRecord(catalog.Within(rec, group), group, now); err != nil {
			t.Errorf("%s: %v", group, err)
		}
	}
}

// TestVerifyRecord_Forged changes one thing at a time.
func TestVerifyRecord_Forged(t *testing.T) {
	t.Parallel()
	d := document(1, 'k')
	for name, change := range map[string]func(*catalogv1.Record){
		"another image":      func(r *catalogv1.Record) { r.Target = descriptor("evil") },
		"another repository": func(r *catalogv1.Record) { r.Repository = "other" },
		"another tag":        func(r *catalogv1.Record) { r.Tag = "v2" },
		"another epoch":      func(r *catalogv1.Record) { r.Signature.Epoch = "f" },
		"another revision":   func(r *catalogv1.Record) { r.Revision++ },
		"not deleted":        func(r *catalogv1.Record) { r.Deleted = false },
		"released to another group": func(r *catalogv1.Record) {
			r.Releases[1].Groups = []string{"hq/gd/fs", "hq/gd/sz"}
		},
		"not released": func(r *catalogv1.Record) { r.Releases[0].Groups = []string{"hq/gd"} },
		"released to another group, with its hash": func(r *catalogv1.Record) {
			r.Releases[1].Groups = []string{"hq/gd/fs", "hq/gd/sz"}
			r.Signature.Released[1] = append(r.Signature.Released[1], r.Signature.Released[0][8:]...)
		},
		"without releases": func(r *catalogv1.Record) { r.Releases = nil },
		"releases in another order": func(r *catalogv1.Record) {
			r.Releases[0], r.Releases[1] = r.Releases[1], r.Releases[0]
		},
	} {
		rec := proto.CloneOf(signed(record()))
		change(rec)
		if err := d.VerifyRecord(rec, "hq/gd/sz", now); !errors.Is(err, trust.ErrForged) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestSign_AllFields: each field of what is signed is signed, except for those that may get lost on the way.
func TestSign_AllFields(t *testing.T) {
	t.Parallel()
	d, s := document(1, 'k'), trust.NewSigner(key('k'))
	unsigned := map[protoreflect.Name]bool{"signature": true, "traceparent": true, "removal_traceparent": true,
		"lifecycle": true, "people": true, // headquarters sends no people
		"origins":         true, // they can only make settings older than the signed version
		"merged":          true, // it is not sent
		"pull_hashes":     true, // the field pull has their checksums
		"limit_passwords": true, // no group below acts on it
		"budgets":         true} // older agents verify the table, and would refuse a signature that covers them
	rec, at := record(), timestamppb.New(now)
	rec.Lifecycle = &catalogv1.Lifecycle{OrderedAt: at, ExpiredAt: at, Purged: []string{"sha256:0"}, PinnedUntil: at,
		Indexes: []*catalogv1.Index{{Digest: "0", Children: []string{"1"}}}, UrgentUntil: at}
	rec = signed(rec)
	verify := func() error { return d.VerifyRecord(rec, "hq/gd/sz", now) }
	each(t, rec, unsigned, verify)
	unknownToOlder := map[protoreflect.Name]bool{
		"promoted_at": true, "promoted_for_all_at": true, "decisions": true, "withdrawn": true, "purge_suspended": true,
	}
	each(t, rec.Lifecycle, unknownToOlder, verify)
	other := signed(record())
	if other.Lifecycle = rec.Lifecycle; !errors.Is(d.VerifyRecord(other, "hq/gd/sz", now), trust.ErrForged) {
		t.Error("a lifecycle that was added on the way is accepted")
	}
	if rec.Lifecycle = nil; verify() != nil {
		t.Error("a record is refused that an older agent has sent on without its lifecycle")
	}
	a := &catalogv1.Access{Version: 3, Epoch: "e", ChangedBy: "ann", ChangedAt: timestamppb.New(now), AllowSelfApproval: true, Decided: true,
		Bindings:     []*catalogv1.AccessBinding{{Role: "admin", Users: []string{"a"}, Teams: []string{"t"}, Groups: []string{"g"}, Repositories: []string{"r"}}},
		Grants:       []*catalogv1.Grant{{Groups: []string{"g"}, Repositories: []string{"r"}}},
		Revocations:  []*catalogv1.Revocation{{Id: "user/eve", At: timestamppb.New(now), By: "ann"}},
		Authority:    &catalogv1.Authority{Key: []byte{1}, Trusted: [][]byte{{2}}, ChangedAt: timestamppb.New(now)},
		GroupConfigs: []byte{3}, Pull: []byte{4}}
	a.Signature = s.SignAccess(a)
	each(t, a, unsigned, func() error { return d.VerifyAccess(a, now) })
}

// each clears one field of a message after the other, also in the messages that it contains.
func each(t *testing.T, m proto.Message, but map[protoreflect.Name]bool, verify func() error) {
	t.Helper()
	if err := verify(); err != nil {
		t.Fatal(err)
	}
	r := m.ProtoReflect()
	for i := range r.Descriptor().Fields().Len() {
		f := r.Descriptor().Fields().Get(i)
		if but[f.Name()] {
			continue
		}
		if !r.Has(f) {
			if f.Parent().Name() == "Record" || f.Parent().Name() == "Lifecycle" || f.Parent().Name() == "Access" {
				t.Errorf("%s is not set, so the test says nothing about it", f.FullName())
			}
			continue
		}
		if f.Message() != nil && f.IsList() {
			each(t, r.Get(f).List().Get(0).Message().Interface(), but, verify)
		}
		was := r.Get(f)
		if f.IsList() { // a list is emptied together with its field
			was = r.NewField(f)
			for i := range r.Get(f).List().Len() {
				was.List().Append(r.Get(f).List().Get(i))
			}
		}
		r.Clear(f)
		if err := verify(); !errors.Is(err, trust.ErrForged) {
			t.Errorf("without %s: %v", f.FullName(), err)
		}
		r.Set(f, was)
	}
}

// TestVerify_Keys: only the keys in the document count, until it ends.
func TestVerify_Keys(t *testing.T) {
	t.Parallel()
	ended := document(1, 'k')
	ended.Ends = now.Add(-time.Second)
	for _, tt := range []struct {
		name string
		d    *trust.Document
		rec  *catalogv1.Record
		want error
	}{
		{"old and new key", document(2, 'n', 'k'), signed(record()), nil},
		{"retired key", document(3, 'n'), signed(record()), trust.ErrUnsigned},
		{"no signature", document(1, 'k'), record(), trust.ErrUnsigned},
		{"no document", nil, signed(record()), trust.ErrUnsigned},
		{"ended", ended, signed(record()), trust.ErrUnsigned},
	} {
		if err := tt.d.VerifyRecord(tt.rec, "hq/gd", now); !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", tt.name, err, tt.want)
		}
	}
}

func TestDocument(t *testing.T) {
	t.Parallel()
	data, err := document(4, 'k', 'n').Sign(key('r'))
	if err != nil {
		t.Fatal(err)
	}
	for _, roots := range [][]ed25519.PublicKey{nil, {public('r')}, {public('x'), public('r')}} {
		d, err := trust.OpenDocument(roots, data)
		if err != nil || d.Version != 4 || len(d.Keys) != 2 || !d.Names(trust.KeyID(public('n'))) {
			t.Errorf("got %+v, %v", d, err)
		}
	}
	if _, err := trust.OpenDocument([]ed25519.PublicKey{public('k')}, data); !errors.Is(err, trust.ErrForged) {
		t.Errorf("another root key: %v", err)
	}
	for _, bad := range []string{"", "{}", `{"payloadType":"x","payload":"e30="}`} {
		if _, err := trust.OpenDocument(nil, []byte(bad)); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
}

func TestNewest(t *testing.T) {
	t.Parallel()
	n := trust.NewestOf(&catalogv1.Position{Epoch: "b", Revision: 9}, []*catalogv1.Ancestor{
		{Position: &catalogv1.Position{Epoch: "a", Revision: 5}}}, now, time.Minute)
	data, err := n.Sign(trust.NewSigner(key('k')))
	if err != nil {
		t.Fatal(err)
	}
	got, err := document(1, 'k').OpenNewest(data, now)
	if err != nil || got.Revision != 9 || !got.Ends.Equal(now.Add(time.Minute)) {
		t.Fatalf("got %+v, %v", got, err)
	}
	for _, tt := range []struct {
		epoch      string
		revision   uint64
		has, known bool
	}{{"b", 100, true, true}, {"a", 5, true, true}, {"a", 6, false, true}, {"c", 1, false, false}} {
		if has, known := got.Has(tt.epoch, tt.revision); has != tt.has || known != tt.known {
			t.Errorf("%s:%d: %v, %v", tt.epoch, tt.revision, has, known)
		}
	}
	if _, err := document(2, 'n').OpenNewest(data, now); !errors.Is(err, trust.ErrUnsigned) {
		t.Errorf("retired key: %v", err)
	}
	if _, err := document(2, 'n').OpenNewest(bytes.Replace(data, []byte("newest"), []byte("record"), 1), now); err == nil {
		t.Error("an envelope of another type was accepted")
	}
}

func TestFiles(t *testing.T) {
	t.Parallel()
	root, err := trust.EncodePublic(public('r'))
	if err != nil {
		t.Fatal(err)
	}
	other, _ := trust.EncodePublic(public('x'))
	roots, err := trust.DecodePublic(append(other, root...))
	if err != nil || len(roots) != 2 || !roots[1].Equal(public('r')) {
		t.Fatalf("got %v, %v", roots, err)
	}
	data, _ := document(1, 'k').Sign(key('r'))
	file, err := trust.EncodePrivate(key('k'), data)
	if err != nil {
		t.Fatal(err)
	}
	s, _, d, err := trust.DecodeSigning(roots, file)
	if err != nil || s.ID() != trust.KeyID(public('k')) || d.Version != 1 {
		t.Fatalf("got %v, %v, %v", s, d, err)
	}
	if _, err := trust.DecodePublic(file); err == nil {
		t.Error("a private key was accepted as the public root key")
	}
	rootFile, _ := trust.EncodePrivate(key('r'), nil)
	stranger, _ := trust.EncodePrivate(key('n'), data)
	for name, bad := range map[string][]byte{"root key": rootFile, "key that is not named": stranger, "empty": nil} {
		if _, _, _, err := trust.DecodeSigning(roots, bad); err == nil {
			t.Errorf("%s: accepted as a signing key", name)
		}
	}
}

// FuzzOpen decodes envelopes from other agents.
func FuzzOpen(f *testing.F) {
	data, _ := document(1, 'k').Sign(key('r'))
	newest, _ := (&trust.Newest{Epoch: "e"}).Sign(trust.NewSigner(key('k')))
	f.Add(data)
	f.Add(newest)
	f.Fuzz(func(t *testing.T, data []byte) {
		if d, err := trust.OpenDocument(nil, data); err == nil && len(d.Keys) == 0 {
			t.Error("a document without keys")
		}
		if _, err := document(1, 'n').OpenNewest(data, now); err == nil {
			t.Error("signed with a key that does not exist here")
		}
	})
}

// BenchmarkRecord gives the cost of signatures as records per second, beside what encoding a record costs anyway.
func BenchmarkRecord(b *testing.B) {
	rec, s, d := record(), trust.NewSigner(key('k')), document(1, 'k')
	done := signed(rec)
	for name, f := range map[string]func(){
		"marshal": func() { _, _ = proto.Marshal(rec) },
		"sign":    func() { s.SignRecord(rec, "e") },
		"verify":  func() { _ = d.VerifyRecord(done, "hq/gd/sz", now) },
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				f()
			}
		})
	}
}
