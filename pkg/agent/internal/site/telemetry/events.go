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

const (
	// maxEvents is how many events are kept.
	maxEvents = 1000
	// mergeWindow is how many of the last events are compared with a new event.
	mergeWindow = 32
	// runIDLength is the number of characters in Events.runID.
	runIDLength = 16
)

// Events keeps the last events of this site in memory, numbered from 1. If a new event equals one of the last
// few, it replaces that event and counts both. It is safe for concurrent use.
type Events struct {
	site string
	env  *env.Env
	// runID is a random ID that differs after each start. It shows clients that the numbers of events have
	// started again.
	runID     string
	summarize func(error) string

	// mu guards the fields below.
	mu sync.Mutex
	// firstIndex is the number of events that were dropped from the front of list.
	firstIndex uint64
	// list has the events, oldest first. An entry is nil if a later event has replaced it.
	list []*adminv1.EventsResponse
	// wake is closed and replaced when an event is added.
	wake chan struct{}
}

// NewEvents returns an empty log for a site. summarize turns an error into a short text for people.
func NewEvents(e *env.Env, site string, summarize func(error) string) *Events {
	return &Events{
		env:       e,
		site:      site,
		summarize: summarize,
		runID:     rand.Text()[:runIDLength],
		wake:      make(chan struct{}),
	}
}

// Normal adds an event that needs no attention.
func (e *Events) Normal(reason, ref, message string) { e.Add("Normal", reason, ref, message, "") }

// Warning adds an event that may need attention.
func (e *Events) Warning(reason, ref, message string) { e.Add("Warning", reason, ref, message, "") }

// ReportError adds a warning about an error. Its message is prefix, followed by a summary of the error.
func (e *Events) ReportError(reason, ref, prefix string, err error) {
	e.Add("Warning", reason, ref, prefix+e.summarize(err), wording.Error(err))
}

// Add adds an event. kind is "Normal" or "Warning", and reason is a fixed word such as "SiteJoined". ref is
// empty if the event is about no ref. errorText is the whole text of the error that the message summarizes, or
// empty.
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

// AddSentence is like Add, but takes any number of refs, and a message with an ID. Use it for new messages,
// since the web page needs the ID to translate them.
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

	e.absorbRepeated(event)
	e.list = append(e.list, event)
	if drop := len(e.list) - maxEvents; drop > 0 {
		e.list = append([]*adminv1.EventsResponse(nil), e.list[drop:]...)
		e.firstIndex += uint64(drop)
	}

	close(e.wake)
	e.wake = make(chan struct{})
}

// absorbRepeated removes a recent event that the new event repeats, and adds its count to the new event. The new
// event goes to the end of the list, so clients that have read the old one get the new count. e.mu must be held.
func (e *Events) absorbRepeated(event *adminv1.EventsResponse) {
	oldest := max(0, len(e.list)-mergeWindow)
	for i := len(e.list) - 1; i >= oldest; i-- {
		if old := e.list[i]; isRepeat(old, event) {
			event.First = old.GetFirst()
			event.Count = old.GetCount() + 1
			e.list[i] = nil
			return
		}
	}
}

// isRepeat reports whether event repeats old. Only the first ref is compared, and the text of the error is not.
func isRepeat(old, event *adminv1.EventsResponse) bool {
	sameKind := old.GetType() == event.GetType() && old.GetReason() == event.GetReason()
	return sameKind && old.GetRef() == event.GetRef() && old.GetMessage() == event.GetMessage()
}

// Since returns the events whose numbers are greater than n. It also returns the n to pass in the next call,
// and a channel that is closed when the next event is added.
func (e *Events) Since(n uint64) ([]*adminv1.EventsResponse, uint64, <-chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()

	// The list has the events with the numbers from firstIndex+1 to last. Limit n to what it covers.
	last := e.firstIndex + uint64(len(e.list))
	n = min(max(n, e.firstIndex), last)

	var events []*adminv1.EventsResponse
	for _, ev := range e.list[n-e.firstIndex:] {
		if ev != nil {
			events = append(events, ev)
		}
	}
	return events, last, e.wake
}
