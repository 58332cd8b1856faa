package web

import (
	"context"
	"crypto/rand"
	"strconv"
	"strings"
	"sync"
	"time"
)

// hub starts a feed when its first watcher subscribes, and stops it some time after its last watcher has left.
// A feed is a document that a source function keeps up to date, and a watcher is a client of /api/v1/watch. A
// hub is safe for concurrent use.
type hub struct {
	cfg Config

	// mu guards the fields below. It is locked before the mutex of a feed.
	mu    sync.Mutex
	feeds map[string]*feed
	// ctx is the context of run, from which the feeds derive their contexts. It is nil while the hub is not
	// running.
	ctx context.Context
	// running tracks the goroutines of the feeds.
	running      sync.WaitGroup
	watcherCount int
}

func newHub(cfg Config) *hub { return &hub{cfg: cfg, feeds: map[string]*feed{}} }

// run lets the hub accept watchers until ctx ends. It returns when the goroutines of all feeds have ended.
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

// markAllStale signals to all feeds that their documents may be out of date. The sources that poll rarely then poll
// again soon.
func (h *hub) markAllStale() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, f := range h.feeds {
		select {
		case f.stale <- struct{}{}:
		default: // the feed has an unread signal already
		}
	}
}

// addWatcher counts a new watcher, and returns a channel that is closed when the hub stops. It returns false
// if there are too many watchers, or if the hub is not running. After a success, the caller must call
// removeWatcher.
func (h *hub) addWatcher() (hubStopped <-chan struct{}, added bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ctx == nil || h.watcherCount >= h.cfg.MaxWatchers {
		return nil, false
	}
	h.watcherCount++
	return h.ctx.Done(), true
}

// removeWatcher ends all subscriptions of a watcher. A feed that has no watchers left is stopped after
// Config.Linger, unless it gets a new watcher.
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

		if remaining == 0 && h.hasFeedLocked(f) {
			f.idleTimer = time.AfterFunc(h.cfg.Linger, func() { h.stopIfIdle(f) })
		}
	}
}

// stopIfIdle stops a feed and removes it from the hub, unless it has watchers again.
func (h *hub) stopIfIdle(f *feed) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	if h.hasFeedLocked(f) && len(f.watchers) == 0 {
		delete(h.feeds, f.key)
		f.cancel()
	}
}

// hasFeedLocked reports whether f has not been stopped yet. It compares the feeds themselves, because a new feed
// may have taken the key of a stopped one. The caller must hold h.mu.
func (h *hub) hasFeedLocked(f *feed) bool { return h.feeds[f.key] == f }

// subscribe adds a watcher to the feed with this name, and starts the feed if necessary. position is how far the
// client has received the feed in an earlier connection, or "" if it has not.
//
// It returns false if the name is invalid, if there are too many feeds, or if the hub is not running.
func (h *hub) subscribe(w *watcher, reader *Reader, name, position string) (subscribed bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	// Sees identifies what the reader may view, so only readers who may view the same data share a feed.
	key := reader.Sees + "\n" + name
	f := h.feeds[key]
	if f == nil {
		source := sourceOf(name, reader.Fabric)
		isValidName := source != nil
		isHubRunning := h.ctx != nil
		if !isValidName || !isHubRunning || len(h.feeds) >= maxFeeds {
			return false
		}
		f = h.startFeedLocked(key, name, source)
	}

	if f.idleTimer != nil {
		f.idleTimer.Stop()
		f.idleTimer = nil
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	f.watchers[w] = true
	w.subscriptions = append(w.subscriptions, &subscription{feed: f, receivedSeq: f.seqAt(position)})
	return true
}

// startFeedLocked adds a new feed to the hub, and starts its source. The caller must hold h.mu, and the hub must
// be running.
func (h *hub) startFeedLocked(key, name string, source source) *feed {
	ctx, cancel := context.WithCancel(h.ctx)
	f := &feed{
		name:     name,
		key:      key,
		id:       rand.Text()[:feedIDLength],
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
	return f
}

// seqAt returns the number of the last change that a client at a position has received. A position has the form
// ID.NUMBER. If it is not from this instance of the feed, the result is 0, and the client gets the whole document.
func (f *feed) seqAt(position string) uint64 {
	id, number, ok := strings.Cut(position, ".")
	if !ok || id != f.id {
		return 0
	}
	seq, _ := strconv.ParseUint(number, 10, 64) // A number that can't be parsed also leads to the whole document.
	return seq
}

// runFeed keeps a feed up to date until ctx ends. Whenever the source returns, it is called again after
// Config.Retry. An error of the source is stored in the feed.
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
