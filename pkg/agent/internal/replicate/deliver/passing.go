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
	// sessionLifetime is how long a session is remembered. Registries remove unfinished uploads after a week.
	sessionLifetime = 7 * 24 * time.Hour
	// maxSessionFailures is how many attempts in a row may fail to continue a session before the upload starts from
	// scratch.
	maxSessionFailures = 5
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

// windowedUpload is an upload through a window. It is sent in parts, and continues after a restart.
type windowedUpload struct {
	*upload
	delivery *delivery
	window   source.Window
	key      string

	mu              sync.Mutex
	session         UploadSession
	sessionReported bool // the registry reported the session in this attempt
	isStuck         bool // the registry has accepted nothing since
}

func (d *delivery) uploadKey(digest string) string {
	return UploadKeys + d.progress.repo + "@" + digest
}

// uploadedBytes returns how many bytes of a blob the registry has got in the session of an earlier attempt.
func (d *delivery) uploadedBytes(digest string) int64 {
	var s UploadSession
	if d.site.Store.ReadValue(d.uploadKey(digest), &s) != nil || d.site.Env.Since(s.At) > sessionLifetime {
		return 0
	}
	return s.Offset
}

// continuesUpload reports whether a blob goes through a window again, although the spool may have room for it by now.
// Otherwise its first part would cross the link twice, and take twice its space.
func (d *delivery) continuesUpload(digest string) bool {
	if d.site.Window == nil || d.uploadedBytes(digest) == 0 {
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

// pushThroughWindow puts a blob into the registry that does not fit into the spool.
func (d *delivery) pushThroughWindow(ctx context.Context, up *upload, window source.Window) error {
	windowed := &windowedUpload{upload: up, delivery: d, window: window, key: d.uploadKey(up.req.Digest)}
	if err := windowed.loadSession(); err != nil {
		return err
	}
	if _, err := d.site.Registry.PushBlob(ctx, d.progress.repo, up.req.Digest, windowed); err != nil {
		windowed.noteFailure(err)
		return err
	}
	return d.site.Store.PutValue(windowed.key, nil)
}

// loadSession loads the session of an earlier attempt, and deletes sessions that have expired.
func (w *windowedUpload) loadSession() error {
	all, err := w.delivery.site.Store.Values(UploadKeys)
	if err != nil {
		return err
	}
	expired := map[string][]byte{}
	for name, value := range all {
		var session UploadSession
		if json.Unmarshal(value, &session) != nil || w.delivery.site.Env.Since(session.At) > sessionLifetime {
			expired[UploadKeys+name] = nil
		} else if UploadKeys+name == w.key {
			w.session = session
		}
	}
	if len(expired) == 0 {
		return nil
	}
	return w.delivery.site.Store.PutValues(expired)
}

// noteFailure gives up a session that the registry refused to report, or failed to continue, maxSessionFailures times in
// a row. An error about the content, such as an exceeded quota, does not count.
func (w *windowedUpload) noteFailure(err error) {
	var registryErr *registry.Error
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.session.Location == "" || !errors.As(err, &registryErr) {
		return
	}
	refused := registryErr.Status >= 400 && registryErr.Status < 500 && !errors.Is(registryErr, registry.ErrTooMany)
	if !(w.sessionReported && w.isStuck && registryErr.Status >= 500 || !w.sessionReported && refused) {
		return
	}
	w.session.Failed++
	if w.session.Failed >= maxSessionFailures {
		w.session = UploadSession{}
	}
	w.saveSession()
}

// Room implements registry.PassingSource.
func (w *windowedUpload) Room() int64 { return w.window.Room() }

// Wait implements registry.BlobSource.
func (w *windowedUpload) Wait(ctx context.Context, off int64) (int64, error) {
	n, err := w.upload.Wait(ctx, off)
	if errors.Is(err, transfer.ErrCorrupt) || errors.Is(err, store.ErrDigestMismatch) {
		w.Taken(0, "") // the registry has wrong bytes
	}
	return n, err
}

// Session implements registry.PassingSource.
func (w *windowedUpload) Session() (int64, string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.session.Offset, w.session.Location
}

// Taken implements registry.PassingSource. If storing the session fails, only a restart loses it.
func (w *windowedUpload) Taken(off int64, location string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.window.Free(off)
	if off > w.session.Offset {
		w.delivery.site.Refs.ClearRefused(w.delivery.ref)
	}
	previous := w.session
	w.session = UploadSession{Offset: off, Location: location, At: w.delivery.site.Env.Now().UTC()}
	w.sessionReported = w.sessionReported || location != ""
	w.isStuck = off > 0 && off <= previous.Offset
	if w.isStuck {
		w.session.Failed = previous.Failed
	}
	if location != "" || previous.Location != "" {
		w.saveSession()
	}
}

// saveSession stores the session. The caller holds mu.
func (w *windowedUpload) saveSession() {
	var value []byte
	if w.session.Location != "" {
		value, _ = json.Marshal(w.session)
	}
	if err := w.delivery.site.Store.PutValue(w.key, value); err != nil {
		w.delivery.site.Logger.Warn("storing an upload session failed", "digest", w.req.Digest, "error", err)
	}
}
