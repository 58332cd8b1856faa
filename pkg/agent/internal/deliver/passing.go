package deliver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/causes"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// UploadKeys is the prefix of the store's keys for upload sessions.
	UploadKeys = "upload/"
	// uploadKept is how long a session is remembered. Registries remove unfinished uploads after a week.
	uploadKept = 7 * 24 * time.Hour
	// uploadTries is how many attempts in a row may fail to continue a session before the upload starts from
	// scratch.
	uploadTries = 5
)

// UploadSession is a stored upload to the registry. It lets the next attempt continue where the registry is,
// so that no bytes are fetched again.
type UploadSession struct {
	Offset   int64     `json:"offset"`
	Location string    `json:"location"`
	At       time.Time `json:"at"`
	// Failed counts attempts in a row that may have failed because of the session.
	Failed int `json:"failed,omitempty"`
}

// passingSource is a blob for the registry that does not fit into the spool. It passes through a window of
// the spool while the registry accepts it.
type passingSource struct {
	d   *delivery
	req transfer.Request
	key string

	mu      wait.Lock
	passage *transfer.Passage
	session UploadSession
	known   bool             // the registry reported the session in this attempt
	stuck   bool             // the registry has accepted nothing since
	sent    map[string]int64 // bytes that each site sent in passages that have ended
	closed  bool

	arrived arrived
}

// passBlob puts a blob into the registry that does not fit into the spool.
func (d *delivery) passBlob(ctx context.Context, src *fetchSource) error {
	req := src.req
	p := &passingSource{
		d: d, req: req, key: UploadKeys + req.Repository + "@" + req.Digest,
		sent: map[string]int64{}, arrived: arrived{d: d},
	}
	defer func() {
		p.close()
		src.passed = p.sent
	}()
	if err := p.recall(); err != nil {
		return err
	}
	if _, err := d.site.Registry.PushBlob(ctx, req.Repository, req.Digest, p); err != nil {
		p.failed(err)
		return err
	}
	// Before the passage ends: another delivery that waits for it mounts the blob from this repository.
	return errors.Join(d.site.Store.AddBlobs(req.Repository, req.Digest), p.forget())
}

// recall loads the session of an earlier attempt, and deletes sessions that have expired.
func (p *passingSource) recall() error {
	all, err := p.d.site.Store.Values(UploadKeys)
	if err != nil {
		return err
	}
	old := map[string][]byte{}
	for name, b := range all {
		var s UploadSession
		if json.Unmarshal(b, &s) != nil || time.Since(s.At) > uploadKept {
			old[UploadKeys+name] = nil
		} else if UploadKeys+name == p.key {
			p.session = s
		}
	}
	if len(old) == 0 {
		return nil
	}
	return p.d.site.Store.PutValues(old)
}

// failed gives up a session that the registry refused to report, or failed to continue, uploadTries times in
// a row. An error about the content, such as an exceeded quota, does not count.
func (p *passingSource) failed(err error) {
	var re *registry.Error
	p.mu.Hold()
	defer p.mu.Unlock()
	if p.session.Location == "" || !errors.As(err, &re) {
		return
	}
	refused := re.Status >= 400 && re.Status < 500 && !errors.Is(re, registry.ErrTooMany)
	if !(p.known && p.stuck && re.Status >= 500 || !p.known && refused) {
		return
	}
	if p.session.Failed++; p.session.Failed >= uploadTries {
		p.session = UploadSession{}
	}
	p.write()
}

func (p *passingSource) forget() error {
	return p.d.site.Store.PutValue(p.key, nil)
}

// Size implements registry.BlobSource.
func (p *passingSource) Size() int64 { return p.req.Size }

// Room implements registry.PassingSource.
func (p *passingSource) Room() int64 { return p.d.site.Store.Spool().WindowRoom(p.req.Size) / 2 }

// open returns a passage that has the byte at off. It begins a new one if necessary.
func (p *passingSource) open(ctx context.Context, off int64) (*transfer.Passage, error) {
	p.mu.Hold()
	defer p.mu.Unlock()
	if p.closed {
		return nil, store.ErrClosed
	}
	if p.passage != nil && off >= p.passage.Begin() {
		return p.passage, nil
	}
	p.end()
	passage, err := p.d.site.Source.Fetcher.Pass(ctx, p.req, off)
	if errors.Is(err, transfer.ErrElsewhere) {
		return nil, fmt.Errorf("%w: %w", causes.ErrChanged, err) // the next plan mounts the blob
	}
	p.passage = passage
	return passage, err
}

// end releases the passage. The caller holds mu.
func (p *passingSource) end() {
	if p.passage != nil {
		sent := p.passage.Gave()
		p.d.site.Receipts.Note(p.d.ref, p.d.rec.GetTarget().GetDigest(), sent)
		for site, n := range sent {
			p.sent[site] += n
		}
		p.passage.Release()
		p.passage = nil
	}
}

func (p *passingSource) close() {
	p.mu.Hold()
	defer p.mu.Unlock()
	p.closed = true
	p.end()
}

// Wait implements registry.BlobSource.
func (p *passingSource) Wait(ctx context.Context, off int64) (int64, error) {
	passage, err := p.open(ctx, off)
	if err != nil {
		return 0, err
	}
	n, err := passage.Wait(ctx, off)
	if err == nil {
		p.arrived.upTo(off + n)
		return n, nil
	}
	if errors.Is(err, transfer.ErrCorrupt) || errors.Is(err, store.ErrDigestMismatch) {
		p.Taken(0, "") // the registry has wrong bytes
	}
	p.mu.Hold()
	defer p.mu.Unlock()
	if p.passage == passage {
		p.end()
	}
	return 0, err
}

// ReadAt implements registry.BlobSource.
func (p *passingSource) ReadAt(b []byte, off int64) (int, error) {
	p.mu.Hold()
	passage := p.passage
	p.mu.Unlock()
	if passage == nil {
		return 0, store.ErrClosed
	}
	return passage.ReadAt(b, off)
}

// Session implements registry.PassingSource.
func (p *passingSource) Session() (int64, string) {
	p.mu.Hold()
	defer p.mu.Unlock()
	return p.session.Offset, p.session.Location
}

// Taken implements registry.PassingSource. If storing the session fails, only a restart loses it.
func (p *passingSource) Taken(off int64, location string) {
	p.mu.Hold()
	defer p.mu.Unlock()
	if p.passage != nil {
		p.passage.Free(off)
	}
	if off > 0 {
		p.d.clearRefused()
	}
	was := p.session
	p.session = UploadSession{Offset: off, Location: location, At: time.Now().UTC()}
	p.known = p.known || location != ""
	if p.stuck = off > 0 && off <= was.Offset; p.stuck {
		p.session.Failed = was.Failed
	}
	if location != "" || was.Location != "" {
		p.write()
	}
}

// write stores the session. The caller holds mu.
func (p *passingSource) write() {
	var value []byte
	if p.session.Location != "" {
		value, _ = json.Marshal(p.session)
	}
	if err := p.d.site.Store.PutValue(p.key, value); err != nil {
		p.d.site.Logger.Warn("storing an upload session failed", "digest", p.req.Digest, "error", err)
	}
}
