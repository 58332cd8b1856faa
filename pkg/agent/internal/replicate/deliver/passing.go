package deliver

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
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

// passingSource is an upload through a window. It is sent in parts, and continues after a restart.
type passingSource struct {
	*upload
	d      *delivery
	window source.Window
	key    string

	mu      sync.Mutex
	session UploadSession
	known   bool // the registry reported the session in this attempt
	stuck   bool // the registry has accepted nothing since
}

func (d *delivery) uploadKey(digest string) string {
	return UploadKeys + d.progress.repo + "@" + digest
}

// uploaded returns how many bytes of a blob the registry has got in the session of an earlier attempt.
func (d *delivery) uploaded(digest string) int64 {
	var s UploadSession
	if d.site.Store.ReadValue(d.uploadKey(digest), &s) != nil || d.site.Env.Since(s.At) > uploadKept {
		return 0
	}
	return s.Offset
}

// continuesUpload reports whether a blob goes through a window again, although the spool may have room for it by now.
// Otherwise its first part would cross the link twice, and take twice its space.
func (d *delivery) continuesUpload(digest string) bool {
	if d.site.Window == nil || d.uploaded(digest) == 0 {
		return false
	}
	_, err := d.site.Store.Spool().Stat(digest)
	return errors.Is(err, store.ErrNotFound)
}

// BlobOfUpload returns the digest for which a session in the registry is stored, or "".
func (dr *Deliverer) BlobOfUpload(id string) (string, error) {
	all, err := dr.Store.Values(UploadKeys)
	for name, value := range all {
		var s UploadSession
		if json.Unmarshal(value, &s) == nil && strings.Contains(s.Location, id) {
			_, digest, _ := strings.Cut(name, "@")
			return digest, nil
		}
	}
	return "", err
}

// passBlob puts a blob into the registry that does not fit into the spool.
func (d *delivery) passBlob(ctx context.Context, up *upload, window source.Window) error {
	p := &passingSource{upload: up, d: d, window: window, key: d.uploadKey(up.req.Digest)}
	if err := p.recall(); err != nil {
		return err
	}
	if _, err := d.site.Registry.PushBlob(ctx, d.progress.repo, up.req.Digest, p); err != nil {
		p.failed(err)
		return err
	}
	return d.site.Store.PutValue(p.key, nil)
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
		if json.Unmarshal(b, &s) != nil || p.d.site.Env.Since(s.At) > uploadKept {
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
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.session.Location == "" || !errors.As(err, &re) {
		return
	}
	refused := re.Status >= 400 && re.Status < 500 && !errors.Is(re, registry.ErrTooMany)
	if !(p.known && p.stuck && re.Status >= 500 || !p.known && refused) {
		return
	}
	p.session.Failed++
	if p.session.Failed >= uploadTries {
		p.session = UploadSession{}
	}
	p.write()
}

// Room implements registry.PassingSource.
func (p *passingSource) Room() int64 { return p.window.Room() }

// Wait implements registry.BlobSource.
func (p *passingSource) Wait(ctx context.Context, off int64) (int64, error) {
	n, err := p.upload.Wait(ctx, off)
	if errors.Is(err, transfer.ErrCorrupt) || errors.Is(err, store.ErrDigestMismatch) {
		p.Taken(0, "") // the registry has wrong bytes
	}
	return n, err
}

// Session implements registry.PassingSource.
func (p *passingSource) Session() (int64, string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.session.Offset, p.session.Location
}

// Taken implements registry.PassingSource. If storing the session fails, only a restart loses it.
func (p *passingSource) Taken(off int64, location string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.window.Free(off)
	if off > p.session.Offset {
		p.d.site.Refs.ClearRefused(p.d.ref)
	}
	was := p.session
	p.session = UploadSession{Offset: off, Location: location, At: p.d.site.Env.Now().UTC()}
	p.known = p.known || location != ""
	p.stuck = off > 0 && off <= was.Offset
	if p.stuck {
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
