package sim

import (
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// What a link carries besides blobs: heartbeats, questions of the checks, handshakes, and records with manifests.
const (
	overheadPerSecond = 300
	overheadPerImage  = 8 << 10
	overheadPerRecord = 1 << 10 // besides the record: signatures, and the questions for manifests and receipts
	overheadPerFault  = 32 << 10
)

// aftermath is how long a fault may still disturb transfers after it was healed.
const aftermath = time.Minute

// traffic is the account of the bytes that come down to a group.
type traffic struct {
	links   []*world.Link
	allowed int64           // without the overhead per second, and without what agents count as sent again
	resent  int64           // what agents have counted
	saved   int64           // by deltas
	blobs   map[string]bool // that are part of allowed
	pulled  map[string]bool // those that are part of it once more, for a client
	faults  int             // that can disturb the group's transfers now
}

func (a *traffic) carried() (bytes int64) {
	for _, l := range a.links {
		bytes += l.Forward.Bytes()
	}
	return bytes
}

// allowImage lets each new blob of an image cross the group's link once, and once more for each active fault.
// s.mu is held.
func (g *group) allowImage(img *image) {
	a := &g.traffic
	if !g.mayGet(img.repo) {
		return
	}
	if a.blobs == nil {
		a.blobs = map[string]bool{}
	}
	a.allowed += overheadPerImage
	for digest, content := range img.blobs {
		if !a.blobs[digest] {
			a.blobs[digest] = true
			a.allowed += framed(content) * int64(1+a.faults)
		}
	}
}

// allowRecord lets a new revision cross each link that gets its repository. s.mu is held.
func (s *sim) allowRecord(rec *catalogv1.Record) {
	for _, g := range s.groups {
		if g.mayGet(rec.GetRepository()) {
			g.traffic.allowed += overheadPerRecord + int64(proto.Size(rec))
		}
	}
}

// allowAgain lets the blobs of a purged image cross each link once more, since a later image may need them. s.mu is held.
func (s *sim) allowAgain(img *image) {
	s.countExcuse(bytesAfterPurge)
	for _, g := range s.groups {
		for digest, content := range img.blobs {
			if g.traffic.blobs[digest] {
				g.traffic.allowed += framed(content)
			}
		}
	}
}

// framed returns the size of a blob with the headers of the protocols.
func framed(content []byte) int64 { return int64(len(content))*102/100 + 512 }

// disturb notes a fault at a group that explains both errors and resends, until the result is called.
func (s *sim) disturb(at *group) (healed func()) {
	endErrors, endResends := s.impair(at), s.allowResends(at)
	return func() {
		endErrors()
		endResends()
	}
}

// allowResends notes that a group, or one above or below it, may lose what it is still receiving. So each blob that one
// of their registries lacks may cross their link once more.
func (s *sim) allowResends(at *group) (end func()) {
	s.countExcuse(bytesAfterLoss)
	each := func(f func(*group)) {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, g := range s.groups {
			if g.covers(at.path) || at.covers(g.path) {
				f(g)
			}
		}
	}
	each(func(g *group) {
		g.traffic.faults++
		g.traffic.allowed += overheadPerFault
		for _, content := range s.lacking(g) {
			g.traffic.allowed += framed(content)
		}
	})
	calm := func(g *group) {
		if g.traffic.faults--; g.traffic.faults == 0 {
			g.unknown = false
		}
	}
	return func() { time.AfterFunc(aftermath, func() { each(calm) }) }
}

// lacking returns the blobs that a group demands, and that one of its registries lacks. s.mu is held.
func (s *sim) lacking(g *group) map[string][]byte {
	blobs := map[string][]byte{}
	for _, t := range withRegistry(g.sites) {
		for _, img := range s.images {
			for digest, content := range img.blobs {
				if !t.registry.has(img.repo, digest) && g.mayGet(img.repo) {
					blobs[digest] = content
				}
			}
		}
	}
	return blobs
}

// readCounters reads how many bytes the agent has counted as received twice, and what it has rebuilt from deltas. The
// bytes that a delta has saved leave the account, or they would hide a second crossing of another blob.
func (t *site) readCounters() {
	p := t.running()
	page, err := t.get(p, "/metrics")
	if err != nil {
		return // it is down
	}
	a := &t.group.traffic
	for line := range strings.SplitSeq(page, "\n") {
		name, value, _ := strings.Cut(line, " ")
		var total *int64
		switch {
		case strings.HasPrefix(name, "fanout_transfer_resent_bytes_total"),
			name == `fanout_transfer_link_bytes_total{reason="forwarded"}`: // a delta that only a city has the base for
			total = &a.resent
		case name == `fanout_delivery_saved_bytes_total{how="delta"}`:
			total = &a.saved
		case name == `fanout_delta_layers_total{result="rebuilt"}`:
			total = &t.s.rebuilt
		default:
			continue
		}
		n, err := strconv.ParseFloat(value, 64)
		t.s.must(err)
		t.s.locked(func() {
			more := max(int64(n)-p.counted[name], 0)
			*total += more
			p.counted[name] += more
		})
	}
}

// excess returns how many of the bytes that came down to a group have no explanation. If it is negative, that many
// more are allowed.
func (s *sim) excess(g *group) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := &g.traffic
	overhead := int64((aftermath + time.Since(s.began)).Seconds()) * overheadPerSecond
	return a.carried() + a.saved - a.allowed - a.resent*102/100 - overhead
}

// checkLinks checks that no link has carried more than its account allows.
func (s *sim) checkLinks() {
	for _, g := range s.groups[1:] {
		if s.excess(g) <= 0 {
			continue
		}
		for _, t := range g.sites {
			t.readCounters()
		}
		if excess := s.excess(g); excess > 0 {
			s.violated("once per link: %d of the %d bytes that came down to %s have no explanation",
				excess, g.traffic.carried(), g.path)
		}
	}
}

// checkQuietLinks closes the accounts, in which faults have left room. Then it pushes one new layer to two
// repositories, so that a second crossing of any link exceeds its account.
func (s *sim) checkQuietLinks() {
	s.sleep(aftermath)
	for _, t := range s.sites {
		t.readCounters()
	}
	s.converge()
	for _, g := range s.groups[1:] {
		excess := s.excess(g)
		s.locked(func() { g.traffic.allowed += excess + overheadPerFault })
	}
	r, layer := rand.New(rand.NewPCG(0, 0)), registrytest.Bytes(0, 400<<10)
	for _, f := range []*ref{s.ref("app/quiet:v1"), s.ref("app/quiet-too:v1")} {
		part := registrytest.NewImage(r.Uint64(), layer)
		img := &image{repo: f.repo, blobs: map[string][]byte{}}
		img.top = img.add(part)
		s.publish(r, f, s.register(img))
	}
	s.converge()
}
