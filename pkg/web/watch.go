package web

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// watcher is one client of /api/v1/watch. It subscribes to feeds. A feed is a document, such as the tree,
// whose changes are numbered. The watcher has no queue: when it is woken, it asks each feed for a frame, which
// is one message with everything that changed after the last number that it received.
type watcher struct {
	// subscriptions has an entry for each feed that the client has requested.
	subscriptions []*subscription
	// ready signals that one of these feeds has changed. It has a buffer of one.
	ready chan struct{}
}

// subscription is the position of a watcher in one feed.
type subscription struct {
	feed *feed
	// receivedSeq is the number of the last change that the watcher has received, or 0 if it has received
	// nothing.
	receivedSeq uint64
}

// wake signals to the watcher that a feed has changed. It never blocks.
func (w *watcher) wake() {
	select {
	case w.ready <- struct{}{}:
	default:
	}
}

// watch serves /api/v1/watch, which streams feeds as server-sent events. Each query parameter "feed" is the
// name of a feed, optionally followed by "@" and the position that the client has reached in it. A position
// has the form ID.NUMBER, and comes from the key "at" of the last message, as in feed=tree@K3JD7QXA.42.
//
// The first message of a feed contains its whole document, or the changes since that position. Later messages
// contain further changes. At most one message is sent for each feed in each Config.Pause.
func (s *Server) watch(w http.ResponseWriter, r *http.Request) {
	refuse := func(code int, name codes.Code, message string) {
		w.Header().Set("Retry-After", "5")
		writeJSON(w, r, code, Trouble{Code: name.String(), Message: message})
	}

	reader, err := s.readerOf(r)
	if err != nil {
		refuse(http.StatusUnauthorized, codes.Unauthenticated, status.Convert(err).Message())
		return
	}
	names := r.URL.Query()["feed"]
	if len(names) == 0 || len(names) > maxFeedsPerWatcher {
		refuse(http.StatusBadRequest, codes.InvalidArgument, "request one to eight feeds: feed=tree, rollouts, rollout:ID, where:REF, pending:SITE, links, links:GROUP, conflicts, problems or events")
		return
	}

	hubStopped, ok := s.hub.addWatcher()
	if !ok {
		refuse(http.StatusServiceUnavailable, codes.ResourceExhausted, "too many clients are watching this agent")
		return
	}
	client := &watcher{ready: make(chan struct{}, 1)}
	defer s.hub.removeWatcher(client)

	for _, param := range names {
		name, position, _ := strings.Cut(param, "@")
		if !s.hub.subscribe(client, reader, name, position) {
			refuse(http.StatusBadRequest, codes.InvalidArgument, "feed "+name+" does not exist, or too many feeds are active")
			return
		}
	}

	sender := &changeSender{
		client:     client,
		out:        s.startStream(w, r),
		hubStopped: hubStopped,
		hasSameAccess: func() bool {
			current, err := s.readerOf(r)
			return err == nil && current.Sees == reader.Sees
		},
	}
	err = sender.run(r.Context(), s.cfg.Tick, s.cfg.Pause)
	if err != nil && r.Context().Err() == nil { // A client that has left by itself does not count.
		s.droppedWatchers.Inc()
		s.cfg.Logger.Info("a client of the web page was disconnected", "error", err)
	}
}

// changeSender sends the changes of a watcher's feeds to its stream.
type changeSender struct {
	client *watcher
	out    *eventStream
	// hubStopped is closed when the hub, which runs the feeds, stops.
	hubStopped <-chan struct{}
	// hasSameAccess reports whether the user may still view the same data as when the stream began.
	hasSameAccess func() bool
}

// run sends changes, with at least minPause between two rounds. It also sends a tick (an event with the server's
// time) in each tickInterval. It returns an error if a write fails, for example because the client does not read.
//
// It returns nil when the client disconnects (ctx ends), when the hub stops, or when a tick finds that the user's
// access has changed. In the last case, the page connects again.
func (c *changeSender) run(ctx context.Context, tickInterval, minPause time.Duration) error {
	tick := time.NewTicker(tickInterval)
	defer tick.Stop()
	pause := time.NewTimer(0) // There is no pause before the first round.
	defer pause.Stop()

	if err := c.out.sendTick(); err != nil {
		return err
	}

	for {
		hasEnded, err := c.awaitChanges(ctx, tick, pause)
		if err != nil || hasEnded {
			return err
		}
		if err := c.sendFrames(); err != nil {
			return err
		}
		pause.Reset(minPause)
	}
}

// awaitChanges waits until the pause is over and there is something to send. It sends ticks in the meantime.
// hasEnded means that the stream has to end instead.
func (c *changeSender) awaitChanges(ctx context.Context, tick *time.Ticker, pause *time.Timer) (hasEnded bool, err error) {
	pauseIsOver := false
	hasChanges := false
	wake := c.client.ready
	for {
		select {
		case <-ctx.Done():
			return true, nil
		case <-c.hubStopped:
			return true, nil
		case <-tick.C:
			if !c.hasSameAccess() {
				return true, nil
			}
			if err := c.out.sendTick(); err != nil {
				return true, err
			}
		case <-pause.C:
			pauseIsOver = true
			// The changes that a feed had before the subscription are not signaled, so check the feeds, too.
			hasChanges = hasChanges || c.client.hasChanges()
		case <-wake:
			hasChanges = true
			wake = nil // A nil channel is never selected, so a further signal stays for the next round.
		}

		if pauseIsOver && hasChanges {
			return false, nil
		}
	}
}

// sendFrames sends a frame for each feed that has changed, and flushes the stream.
func (c *changeSender) sendFrames() error {
	for _, sub := range c.client.subscriptions {
		frame, next := sub.feed.frameSince(sub.receivedSeq)
		sub.receivedSeq = next
		if frame == nil {
			continue
		}
		if err := c.out.send("part", frame); err != nil {
			return err
		}
	}
	return c.out.flush()
}

// hasChanges reports whether any feed has changes that the watcher has not received.
func (w *watcher) hasChanges() bool {
	for _, sub := range w.subscriptions {
		sub.feed.mu.Lock()
		isBehind := sub.feed.hasResult && sub.feed.seq != sub.receivedSeq
		sub.feed.mu.Unlock()
		if isBehind {
			return true
		}
	}
	return false
}

// eventStream writes server-sent events to one client.
type eventStream struct {
	// writer is the response, or a gzip writer on top of it. flush sends the buffered data to the client.
	writer     io.Writer
	flush      func() error
	controller *http.ResponseController
	// timeout limits the time for writing each event.
	timeout time.Duration
}

// startStream writes the header of the response, and returns the stream for its events. The HTTP server's time
// limits for a request do not apply to the stream. Instead, each event has its own write deadline.
func (s *Server) startStream(w http.ResponseWriter, r *http.Request) *eventStream {
	h := w.Header()
	h.Set("Content-Type", "text/event-stream; charset=utf-8")
	h.Set("Cache-Control", "no-store")
	h.Set("X-Accel-Buffering", "no") // Proxies must not buffer the events.

	out := &eventStream{writer: w, controller: http.NewResponseController(w), timeout: s.cfg.WriteTimeout}
	_ = out.controller.SetReadDeadline(time.Time{}) // The zero time removes the deadline.
	out.flush = out.controller.Flush

	if acceptsGzip(r) {
		h.Set("Content-Encoding", "gzip")
		z, _ := gzip.NewWriterLevel(w, gzip.BestSpeed) // It fails only for an invalid level.
		out.writer = z
		out.flush = func() error {
			if err := z.Flush(); err != nil {
				return err
			}
			return out.controller.Flush()
		}
	}

	w.WriteHeader(http.StatusOK)
	return out
}

// send writes one event. The client may not receive it before the next flush.
func (o *eventStream) send(event string, data []byte) error {
	_ = o.controller.SetWriteDeadline(time.Now().Add(o.timeout))

	const framingSize = len("event: \ndata: \n\n")
	var b bytes.Buffer
	b.Grow(len(data) + len(event) + framingSize)
	b.WriteString("event: " + event + "\ndata: ")
	b.Write(data) // Encoded JSON has no line breaks, so one data line is enough.
	b.WriteString("\n\n")
	_, err := o.writer.Write(b.Bytes())
	return err
}

// sendTick sends the server's time and flushes the stream. The event also proves to the client that the
// connection works.
func (o *eventStream) sendTick() error {
	data, err := json.Marshal(map[string]time.Time{"now": time.Now().UTC()})
	if err != nil {
		return err
	}
	if err := o.send("tick", data); err != nil {
		return err
	}
	return o.flush()
}
