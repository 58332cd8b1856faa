package deliver

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// A blob that does not fit into the spool (the agent's disk cache) passes through a window of the spool: each part is
// uploaded to the registry, and then dropped to make room for the next one. The upload session is stored, so that a
// later attempt can continue it without fetching the dropped parts again.

const (
	// UploadKeys is the prefix of the store's keys for upload sessions.
	UploadKeys = "upload/"
	// sessionLifetime is how long a stored session is used. Registries remove unfinished uploads after a week.
	sessionLifetime = 7 * 24 * time.Hour
	// maxSessionFailures is how many attempts in a row may fail to continue a session. After that, the upload
	// starts again from the first byte.
	maxSessionFailures = 5
)

// UploadSession is the stored state of an unfinished upload to the registry. It lets the next attempt continue
// after the bytes that the registry has received, so that no bytes are fetched again.
type UploadSession struct {
	// Offset is the number of bytes that the registry has received.
	Offset int64 `json:"offset"`
	// Location is the URL of the session at the registry.
	Location string `json:"location"`
	// At is the time at which the registry last reported the offset.
	At time.Time `json:"at"`
	// Failed counts attempts in a row that may have failed because of the session.
	Failed int `json:"failed,omitempty"`
}

// exists reports whether the registry has opened the session.
func (s UploadSession) exists() bool { return s.Location != "" }

// windowedUpload is the upload of a blob through a window of the spool. It is sent in parts, and continues
// after a restart. It implements registry.PassingSource.
type windowedUpload struct {
	*upload
	delivery *delivery
	window   source.Window
	key      string // the key of the session in the store

	mu              sync.Mutex
	session         UploadSession
	sessionReported bool // true if the registry has reported the session during this attempt
	isStuck         bool // true if the offset that the registry reported last was no progress
}

// uploadKey returns the store's key for the upload session of a blob.
func (d *delivery) uploadKey(digest string) string {
	return UploadKeys + d.progress.repo + "@" + digest
}

// uploadedBytes returns how many bytes of a blob the registry has received in the session of an earlier
// attempt. It returns 0 if there is no such session, or if it has expired.
func (d *delivery) uploadedBytes(digest string) int64 {
	var s UploadSession
	if d.deliverer.Store.ReadValue(d.uploadKey(digest), &s) != nil || d.deliverer.Env.Since(s.At) > sessionLifetime {
		return 0
	}
	return s.Offset
}

// continuesUpload reports whether an earlier attempt has uploaded a part of the blob through a window, and the
// spool does not have the blob. The delivery then uses a window again, even if the spool has enough room by
// now. Otherwise the first part would cross the link twice, and take twice its space.
func (d *delivery) continuesUpload(digest string) bool {
	if d.deliverer.Window == nil || d.uploadedBytes(digest) == 0 {
		return false
	}
	_, err := d.deliverer.Store.Spool().Stat(digest)
	return errors.Is(err, store.ErrNotFound)
}

// BlobOfUpload returns the digest of the blob that is being uploaded in the registry's session with the given
// ID. It returns "" if no such session is stored.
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

// pushThroughWindow uploads a blob that does not fit into the spool. It continues the session of an earlier
// attempt if there is one, and deletes the stored session after a success.
func (d *delivery) pushThroughWindow(ctx context.Context, up *upload, window source.Window) error {
	windowed := &windowedUpload{upload: up, delivery: d, window: window, key: d.uploadKey(up.req.Digest)}
	if err := windowed.loadSession(); err != nil {
		return err
	}

	if _, err := d.deliverer.Registry.PushBlob(ctx, d.progress.repo, up.req.Digest, windowed); err != nil {
		windowed.noteFailure(err)
		return err
	}
	return d.deliverer.Store.PutValue(windowed.key, nil) // nil deletes the key
}

// loadSession loads the session of an earlier attempt, and deletes sessions that have expired.
func (w *windowedUpload) loadSession() error {
	all, err := w.delivery.deliverer.Store.Values(UploadKeys)
	if err != nil {
		return err
	}

	// The names in all lack the prefix. The nil values in expired make PutValues delete these keys.
	expired := map[string][]byte{}
	for name, value := range all {
		var session UploadSession
		if json.Unmarshal(value, &session) != nil || w.delivery.deliverer.Env.Since(session.At) > sessionLifetime {
			expired[UploadKeys+name] = nil
		} else if UploadKeys+name == w.key {
			w.session = session
		}
	}

	if len(expired) == 0 {
		return nil
	}
	return w.delivery.deliverer.Store.PutValues(expired)
}

// noteFailure counts a failed upload against the session if the session may be the reason. After
// maxSessionFailures such failures in a row, it drops the session. An error about the content, such as an
// exceeded quota, does not count.
func (w *windowedUpload) noteFailure(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.sessionMayBeCause(err) {
		return
	}

	w.session.Failed++
	if w.session.Failed >= maxSessionFailures {
		w.session = UploadSession{}
	}
	w.saveSession()
}

// sessionMayBeCause reports whether the session may be the reason for a failed upload. The caller must hold mu.
func (w *windowedUpload) sessionMayBeCause(err error) bool {
	registryErr, isFromRegistry := errors.AsType[*registry.Error](err)
	if !w.session.exists() || !isFromRegistry {
		return false
	}

	isServerError := registryErr.Status >= http.StatusInternalServerError
	if w.sessionReported {
		// The registry knows the session, but fails to continue it.
		return w.isStuck && isServerError
	}
	// The registry refuses to report the session, and not just because of its rate limit.
	isClientError := registryErr.Status >= http.StatusBadRequest && !isServerError
	return isClientError && !errors.Is(registryErr, registry.ErrTooMany)
}

// Room implements registry.PassingSource.
func (w *windowedUpload) Room() int64 { return w.window.Room() }

// Wait implements registry.BlobSource.
func (w *windowedUpload) Wait(ctx context.Context, off int64) (int64, error) {
	n, err := w.upload.Wait(ctx, off)
	if errors.Is(err, transfer.ErrCorrupt) || errors.Is(err, store.ErrDigestMismatch) {
		// The content is corrupt, so drop the session.
		const noOffset, noLocation = 0, ""
		w.Taken(noOffset, noLocation)
	}
	return n, err
}

// Session implements registry.PassingSource.
func (w *windowedUpload) Session() (int64, string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.session.Offset, w.session.Location
}

// Taken implements registry.PassingSource. It frees the first off bytes of the window, which the registry has
// received, and stores the session. If the store fails, the session remains in memory and only a restart loses
// it.
func (w *windowedUpload) Taken(off int64, location string) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.window.Free(off)
	if off > w.session.Offset {
		w.delivery.deliverer.Refs.ClearRefused(w.delivery.ref)
	}

	previous := w.session
	w.session = UploadSession{Offset: off, Location: location, At: w.delivery.deliverer.Env.Now().UTC()}
	if w.session.exists() {
		w.sessionReported = true
	}
	w.isStuck = off > 0 && off <= previous.Offset
	if w.isStuck {
		w.session.Failed = previous.Failed // without progress, the failures keep counting
	}

	if w.session.exists() || previous.exists() {
		w.saveSession()
	}
}

// saveSession writes the session to the store, or deletes it there if it does not exist. The caller must hold
// mu.
func (w *windowedUpload) saveSession() {
	var value []byte
	if w.session.exists() {
		value, _ = json.Marshal(w.session)
	}
	if err := w.delivery.deliverer.Store.PutValue(w.key, value); err != nil {
		w.delivery.deliverer.Logger.Warn("storing an upload session failed", "digest", w.req.Digest, "error", err)
	}
}
