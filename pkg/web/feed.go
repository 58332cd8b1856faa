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
	// maxFeedsEach is the largest number of feeds for one watcher.
	maxFeedsEach = 8
	// maxGone is the largest number of deleted parts that a feed remembers. A watcher that missed more gets
	// the whole document.
	maxGone = 1000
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

	mu        sync.Mutex
	parts     map[string]part
	gone      int    // number of deleted parts
	seq       uint64 // number of the last change
	floor     uint64 // deleted parts up to this change are forgotten
	hasResult bool   // there was a document or an error
	watchers  map[*watcher]bool
	cancel    context.CancelFunc
	idle      *time.Timer

	// The last frame is reused, because most watchers need the same one.
	frame     []byte
	frameFrom uint64
	frameTo   uint64
}

// change updates parts, and with whole deletes all others. It ignores parts that are unchanged.
func (f *feed) change(parts map[string][]byte, whole bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	changed := !f.hasResult
	f.hasResult = true
	next := f.seq + 1
	for key, b := range parts {
		old, known := f.parts[key]
		if known && old.json != nil && bytes.Equal(old.json, b) {
			continue
		}
		if known && old.json == nil {
			f.gone--
		}
		f.parts[key] = part{next, b}
		changed = true
	}
	if whole {
		for key, p := range f.parts {
			if _, there := parts[key]; !there && p.json != nil {
				f.drop(key, next)
				changed = true
			}
		}
	}
	f.changed(changed, next)
}

// remove deletes parts.
func (f *feed) remove(keys ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	changed := false
	for _, key := range keys {
		if f.parts[key].json != nil {
			f.drop(key, f.seq+1)
			changed = true
		}
	}
	f.changed(changed, f.seq+1)
}

func (f *feed) drop(key string, seq uint64) {
	f.parts[key] = part{seq: seq}
	f.gone++
	if f.gone > maxGone {
		f.gone = 0
		f.floor = seq
		maps.DeleteFunc(f.parts, func(_ string, p part) bool { return p.json == nil })
	}
}

func (f *feed) changed(yes bool, seq uint64) {
	if !yes {
		return
	}
	f.seq = seq
	for w := range f.watchers {
		w.wake()
	}
}

// fail stores why the document can't be updated now. The old parts stay.
func (f *feed) fail(t Trouble) {
	b, err := json.Marshal(t)
	if err != nil {
		return
	}
	f.change(map[string][]byte{errorKey: b}, false)
}

// since returns the message for a watcher that knows all changes up to n:
// {"feed","at","whole","set":{…},"gone":[…]}. It returns nil if there is nothing new.
func (f *feed) since(n uint64) (frame []byte, next uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.hasResult || n == f.seq {
		return nil, n
	}
	whole := n == 0 || n < f.floor || n > f.seq
	if whole {
		n = 0
	}
	if f.frame == nil || f.frameFrom != n || f.frameTo != f.seq {
		f.frame = f.compose(n, whole)
		f.frameFrom = n
		f.frameTo = f.seq
	}
	return f.frame, f.seq
}

func (f *feed) compose(n uint64, whole bool) []byte {
	var set, gone []string
	for key, p := range f.parts {
		switch {
		case p.seq <= n:
		case p.json != nil:
			set = append(set, key)
		case !whole:
			gone = append(gone, key)
		}
	}
	slices.Sort(set)
	slices.Sort(gone)
	var b bytes.Buffer
	b.WriteString(`{"feed":` + quote(f.name) + `,"at":` + quote(f.id+"."+strconv.FormatUint(f.seq, 10)))
	if whole {
		b.WriteString(`,"whole":true`)
	}
	b.WriteString(`,"set":{`)
	for i, key := range set {
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(quote(key) + ":")
		b.Write(f.parts[key].json)
	}
	b.WriteByte('}')
	for i, key := range gone {
		b.WriteString(map[bool]string{true: `,"gone":[`, false: `,`}[i == 0] + quote(key))
	}
	if len(gone) > 0 {
		b.WriteByte(']')
	}
	b.WriteByte('}')
	return b.Bytes()
}

func quote(s string) string {
	b, err := json.Marshal(s)
	if err != nil { // never for a string
		return `""`
	}
	return string(b)
}

// hub runs the feeds that have watchers. It is safe for concurrent use.
type hub struct {
	cfg Config

	mu    sync.Mutex
	feeds map[string]*feed
	ctx   context.Context // nil if it isn't running
	group sync.WaitGroup
	count int // number of watchers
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
		if f.idle != nil {
			f.idle.Stop()
		}
	}
	h.feeds = map[string]*feed{}
	h.mu.Unlock()
	h.group.Wait()
}

func (h *hub) watching() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.count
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

// enter registers a watcher. It returns false if there are too many, or the hub isn't running.
func (h *hub) enter() (<-chan struct{}, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ctx == nil || h.count >= h.cfg.MaxWatchers {
		return nil, false
	}
	h.count++
	return h.ctx.Done(), true
}

func (h *hub) leave(w *watcher) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.count--
	for _, s := range w.seen {
		f := s.feed
		f.mu.Lock()
		delete(f.watchers, w)
		left := len(f.watchers)
		f.mu.Unlock()
		if left == 0 && h.feeds[f.key] == f {
			f.idle = time.AfterFunc(h.cfg.Linger, func() { h.stop(f) })
		}
	}
}

// stop ends a feed without watchers.
func (h *hub) stop(f *feed) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	if h.feeds[f.key] == f && len(f.watchers) == 0 {
		delete(h.feeds, f.key)
		f.cancel()
	}
}

// join subscribes a watcher to a feed, and starts the feed if necessary. after is the position from the
// watcher's last message, or "". Readers who see the same share a feed.
func (h *hub) join(w *watcher, who *Reader, name, after string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	key := who.Sees + "\n" + name
	f := h.feeds[key]
	if f == nil {
		source := sourceOf(name, who.Fabric)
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
		h.group.Go(func() {
			defer cancel()
			h.feedOn(ctx, f, source)
		})
	}
	if f.idle != nil {
		f.idle.Stop()
		f.idle = nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.watchers[w] = true
	var n uint64
	if id, seq, ok := strings.Cut(after, "."); ok && id == f.id {
		n, _ = strconv.ParseUint(seq, 10, 64)
	}
	w.seen = append(w.seen, &seen{feed: f, upTo: n})
	return true
}

// feedOn keeps a feed up to date until ctx ends.
func (h *hub) feedOn(ctx context.Context, f *feed, source source) {
	t := time.NewTimer(0)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		if err := source(ctx, f); err != nil && ctx.Err() == nil {
			f.fail(errorDocument(err))
		}
		t.Reset(h.cfg.Retry)
	}
}
