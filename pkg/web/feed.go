package web

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	// maxFeeds is the largest number of feeds for all watchers.
	maxFeeds = 128
	// maxFeedsPerWatcher is the largest number of feeds for one watcher.
	maxFeedsPerWatcher = 8
	// maxDeletedParts is the largest number of deleted parts that a feed remembers. A watcher that missed more gets
	// the whole document.
	maxDeletedParts = 1000
)

// errorKey is the part with the current error of a feed.
const errorKey = "!"

// part of a document.
type part struct {
	seq  uint64 // the change that it is from
	json []byte // nil if the part was deleted
}

// feed is a watched document in parts, with its watchers. It is safe for concurrent use.
type feed struct {
	name, id string // id is different after a restart
	key      string // in hub.feeds

	stale chan struct{} // has one slot: a reader has changed something

	mu            sync.Mutex
	parts         map[string]part
	deletedCount  int    // number of deleted parts
	seq           uint64 // number of the last change
	forgottenUpTo uint64 // deleted parts up to this change are forgotten
	hasResult     bool   // there was a document or an error
	watchers      map[*watcher]bool
	cancel        context.CancelFunc
	idleTimer     *time.Timer

	// The last frame is reused, because most watchers need the same one.
	frame     []byte
	frameFrom uint64
	frameTo   uint64
}

// update updates parts, and with whole deletes all others. It ignores parts that are unchanged.
func (f *feed) update(parts map[string][]byte, replaceAll bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	changed := !f.hasResult
	f.hasResult = true
	next := f.seq + 1
	for key, data := range parts {
		old, exists := f.parts[key]
		if exists && old.json != nil && bytes.Equal(old.json, data) {
			continue
		}
		if exists && old.json == nil {
			f.deletedCount--
		}
		f.parts[key] = part{next, data}
		changed = true
	}
	if replaceAll {
		for key, p := range f.parts {
			if _, there := parts[key]; !there && p.json != nil {
				f.markDeleted(key, next)
				changed = true
			}
		}
	}
	f.commitIfChanged(changed, next)
}

// remove deletes parts.
func (f *feed) remove(keys ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	changed := false
	for _, key := range keys {
		if f.parts[key].json != nil {
			f.markDeleted(key, f.seq+1)
			changed = true
		}
	}
	f.commitIfChanged(changed, f.seq+1)
}

func (f *feed) markDeleted(key string, seq uint64) {
	f.parts[key] = part{seq: seq}
	f.deletedCount++
	if f.deletedCount > maxDeletedParts {
		f.deletedCount = 0
		f.forgottenUpTo = seq
		maps.DeleteFunc(f.parts, func(_ string, p part) bool { return p.json == nil })
	}
}

func (f *feed) commitIfChanged(changed bool, seq uint64) {
	if !changed {
		return
	}
	f.seq = seq
	for w := range f.watchers {
		w.wake()
	}
}

// setError stores why the document can't be updated now. The old parts stay.
func (f *feed) setError(doc Trouble) {
	b, err := json.Marshal(doc)
	if err != nil {
		return
	}
	f.update(map[string][]byte{errorKey: b}, false)
}

// frameSince returns the message for a watcher that knows all changes up to n:
// {"feed","at","whole","set":{…},"gone":[…]}. It returns nil if there is nothing new.
func (f *feed) frameSince(after uint64) (frame []byte, next uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.hasResult || after == f.seq {
		return nil, after
	}
	whole := after == 0 || after < f.forgottenUpTo || after > f.seq
	if whole {
		after = 0
	}
	if f.frame == nil || f.frameFrom != after || f.frameTo != f.seq {
		f.frame = f.encodeFrame(after, whole)
		f.frameFrom = after
		f.frameTo = f.seq
	}
	return f.frame, f.seq
}

func (f *feed) encodeFrame(after uint64, whole bool) []byte {
	var set, gone []string
	for key, p := range f.parts {
		switch {
		case p.seq <= after:
		case p.json != nil:
			set = append(set, key)
		case !whole:
			gone = append(gone, key)
		}
	}
	slices.Sort(set)
	slices.Sort(gone)
	var b bytes.Buffer
	b.WriteString(`{"feed":` + quoteJSON(f.name) + `,"at":` + quoteJSON(f.id+"."+strconv.FormatUint(f.seq, 10)))
	if whole {
		b.WriteString(`,"whole":true`)
	}
	b.WriteString(`,"set":{`)
	for i, key := range set {
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(quoteJSON(key) + ":")
		b.Write(f.parts[key].json)
	}
	b.WriteByte('}')
	for i, key := range gone {
		b.WriteString(map[bool]string{true: `,"gone":[`, false: `,`}[i == 0] + quoteJSON(key))
	}
	if len(gone) > 0 {
		b.WriteByte(']')
	}
	b.WriteByte('}')
	return b.Bytes()
}

func quoteJSON(s string) string {
	b, err := json.Marshal(s)
	if err != nil { // never for a string
		return `""`
	}
	return string(b)
}

// hub runs the feeds that have watchers. It is safe for concurrent use.
type hub struct {
	cfg Config

	mu           sync.Mutex
	feeds        map[string]*feed
	ctx          context.Context // nil if it isn't running
	running      sync.WaitGroup
	watcherCount int // number of watchers
}

func newHub(cfg Config) *hub { return &hub{cfg: cfg, feeds: map[string]*feed{}} }

func (h *hub) run(ctx context.Context) {
	h.mu.Lock()
	h.ctx = ctx
	h.mu.Unlock()
	<-ctx.Done()
	h.mu.Lock()
	h.ctx = nil
	for _, f := range h.feeds {
		if f.idleTimer != nil {
			f.idleTimer.Stop()
		}
	}
	h.feeds = map[string]*feed{}
	h.mu.Unlock()
	h.running.Wait()
}

func (h *hub) countWatchers() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.watcherCount
}

// refresh makes the feeds that ask rarely ask again soon.
func (h *hub) refresh() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, f := range h.feeds {
		select {
		case f.stale <- struct{}{}:
		default:
		}
	}
}

// addWatcher registers a watcher. It returns false if there are too many, or the hub isn't running.
func (h *hub) addWatcher() (<-chan struct{}, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ctx == nil || h.watcherCount >= h.cfg.MaxWatchers {
		return nil, false
	}
	h.watcherCount++
	return h.ctx.Done(), true
}

func (h *hub) removeWatcher(w *watcher) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.watcherCount--
	for _, sub := range w.subscriptions {
		f := sub.feed
		f.mu.Lock()
		delete(f.watchers, w)
		remaining := len(f.watchers)
		f.mu.Unlock()
		if remaining == 0 && h.feeds[f.key] == f {
			f.idleTimer = time.AfterFunc(h.cfg.Linger, func() { h.stopIfIdle(f) })
		}
	}
}

// stopIfIdle ends a feed without watchers.
func (h *hub) stopIfIdle(f *feed) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	if h.feeds[f.key] == f && len(f.watchers) == 0 {
		delete(h.feeds, f.key)
		f.cancel()
	}
}

// subscribe subscribes a watcher to a feed, and starts the feed if necessary. after is the position from the
// watcher's last message, or "". Readers who see the same share a feed.
func (h *hub) subscribe(w *watcher, reader *Reader, name, position string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	key := reader.Sees + "\n" + name
	f := h.feeds[key]
	if f == nil {
		source := sourceOf(name, reader.Fabric)
		if source == nil || h.ctx == nil || len(h.feeds) >= maxFeeds {
			return false
		}
		ctx, cancel := context.WithCancel(h.ctx)
		f = &feed{
			name:     name,
			key:      key,
			id:       rand.Text()[:8],
			parts:    map[string]part{},
			watchers: map[*watcher]bool{},
			cancel:   cancel,
			stale:    make(chan struct{}, 1),
		}
		h.feeds[key] = f
		h.running.Go(func() {
			defer cancel()
			h.runFeed(ctx, f, source)
		})
	}
	if f.idleTimer != nil {
		f.idleTimer.Stop()
		f.idleTimer = nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.watchers[w] = true
	var receivedSeq uint64
	if id, seq, ok := strings.Cut(position, "."); ok && id == f.id {
		receivedSeq, _ = strconv.ParseUint(seq, 10, 64)
	}
	w.subscriptions = append(w.subscriptions, &subscription{feed: f, receivedSeq: receivedSeq})
	return true
}

// runFeed keeps a feed up to date until ctx ends.
func (h *hub) runFeed(ctx context.Context, f *feed, source source) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}
		if err := source(ctx, f); err != nil && ctx.Err() == nil {
			f.setError(errorDocument(err))
		}
		timer.Reset(h.cfg.Retry)
	}
}
