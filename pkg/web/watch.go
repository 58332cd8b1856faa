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

	out := s.startStream(w, r)
	hasSameAccess := func() bool {
		current, err := s.readerOf(r)
		return err == nil && current.Sees == reader.Sees
	}
	err = s.sendChanges(r.Context(), hubStopped, hasSameAccess, client, out)
	if err != nil && r.Context().Err() == nil {
		s.droppedWatchers.Inc()
		s.cfg.Logger.Info("a client of the web page was disconnected", "error", err)
	}
}

// sendChanges sends the changes of the client's feeds, and a tick (an event with the server's time) in each
// Config.Tick. It returns an error if a write fails, for example because the client does not read.
//
// It returns nil when the client disconnects (ctx ends) or the hub stops (stopped is closed). It also returns
// nil when hasSameAccess, which is called at each tick, reports that what the reader may view has changed. The
// page then connects again.
func (s *Server) sendChanges(
	ctx context.Context, stopped <-chan struct{}, hasSameAccess func() bool, client *watcher, out *eventStream,
) error {
	tick := time.NewTicker(s.cfg.Tick)
	defer tick.Stop()
	pause := time.NewTimer(0)
	defer pause.Stop()

	if err := out.sendTick(); err != nil {
		return err
	}

	for {
		// Wait until the pause is over and there is something to send. Ticks are sent in the meantime.
		pauseIsOver := false
		hasChanges := false
		for !pauseIsOver || !hasChanges {
			// Once a change is known, stop receiving signals, so that they stay in the channel. A nil channel
			// is never selected.
			wake := client.ready
			if hasChanges {
				wake = nil
			}

			select {
			case <-ctx.Done():
				return nil
			case <-stopped:
				return nil
			case <-tick.C:
				if !hasSameAccess() {
					return nil
				}
				if err := out.sendTick(); err != nil {
					return err
				}
			case <-pause.C:
				pauseIsOver = true
				// The changes that a feed had before the subscription are not signaled, so check the feeds, too.
				hasChanges = hasChanges || client.hasChanges()
			case <-wake:
				hasChanges = true
			}
		}

		for _, sub := range client.subscriptions {
			frame, next := sub.feed.frameSince(sub.receivedSeq)
			sub.receivedSeq = next
			if frame != nil {
				if err := out.send("part", frame); err != nil {
					return err
				}
			}
		}
		if err := out.flush(); err != nil {
			return err
		}
		pause.Reset(s.cfg.Pause)
	}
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
