package telemetry

import (
	"crypto/rand"
	"slices"
	"sync"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
)

// maxEvents is how many events are kept.
const maxEvents = 1000

// Events has the last events of this site. If a new event equals one of the last few, it replaces that one
// and counts both. It is safe for concurrent use.
type Events struct {
	site      string
	env       *env.Env
	runID     string // differs after each start, when the numbers begin again
	summarize func(error) string

	mu         sync.Mutex
	firstIndex uint64 // number of list[0]
	list       []*adminv1.EventsResponse
	wake       chan struct{}
}

// NewEvents returns an empty log for a site. summarize turns an error into a short text for people.
func NewEvents(e *env.Env, site string, summarize func(error) string) *Events {
	return &Events{env: e, site: site, summarize: summarize, runID: rand.Text()[:16], wake: make(chan struct{})}
}

// Normal adds an event that needs no attention.
func (e *Events) Normal(reason, ref, message string) { e.Add("Normal", reason, ref, message, "") }

// Warning adds an event that may need attention.
func (e *Events) Warning(reason, ref, message string) { e.Add("Warning", reason, ref, message, "") }

// ReportError adds a warning about an error. Its message is prefix and a summary of the error.
func (e *Events) ReportError(reason, ref, prefix string, err error) {
	e.Add("Warning", reason, ref, prefix+e.summarize(err), wording.Error(err))
}

// Add adds an event. full is the whole text of an error that the message summarizes.
func (e *Events) Add(kind, reason, ref, message, errorText string) {
	e.AddSentence(kind, reason, []string{ref}, sentence.Quote(message), errorText)
}

// AddForAll adds one event about several refs.
//
// Deprecated: use AddSentence. This stays for the users of Agent.Events.
func (e *Events) AddForAll(kind, reason string, refs []string, message string) {
	e.AddSentence(kind, reason, refs, sentence.Quote(message), "")
}

// Concerns reports whether an event is about a ref.
func Concerns(ev *adminv1.EventsResponse, ref string) bool {
	return ev.GetRef() == ref || slices.Contains(ev.GetRefs(), ref)
}

// AddSentence is Add for a message with an ID. New messages need one, so that the web page can translate them.
func (e *Events) AddSentence(kind, reason string, refs []string, message *sentence.Sentence, errorText string) {
	ref := ""
	if len(refs) > 0 {
		ref = refs[0]
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	now := timestamppb.New(e.env.Now())
	event := &adminv1.EventsResponse{
		Time:   now,
		First:  now,
		Type:   kind,
		Reason: reason,
		Site:   e.site,
		Ref:    ref,
		Error:  errorText,
		Count:  1,
		Run:    e.runID,
		Number: e.firstIndex + uint64(len(e.list)) + 1,
	}
	event.Message, event.MessageSentence = sentence.Fields(message)
	if len(refs) > 1 {
		event.Refs = refs
	}
	for i := len(e.list) - 1; i >= max(0, len(e.list)-32); i-- {
		old := e.list[i]
		if old.GetType() == kind && old.GetReason() == reason && old.GetRef() == ref && old.GetMessage() == event.GetMessage() {
			event.First = old.GetFirst()
			event.Count = old.GetCount() + 1
			// Clients that have read the old event get the new one with its count.
			e.list[i] = nil
			break
		}
	}
	e.list = append(e.list, event)
	if drop := len(e.list) - maxEvents; drop > 0 {
		e.list = append([]*adminv1.EventsResponse(nil), e.list[drop:]...)
		e.firstIndex += uint64(drop)
	}
	close(e.wake)
	e.wake = make(chan struct{})
}

// Since returns the events from a number on, the number to ask for next, and a channel that is closed with
// the next event.
func (e *Events) Since(n uint64) ([]*adminv1.EventsResponse, uint64, <-chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()
	start := max(n, e.firstIndex) - e.firstIndex
	var events []*adminv1.EventsResponse
	for _, ev := range e.list[min(start, uint64(len(e.list))):] {
		if ev != nil {
			events = append(events, ev)
		}
	}
	return events, e.firstIndex + uint64(len(e.list)), e.wake
}
