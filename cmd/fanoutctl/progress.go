package main

import (
	"fmt"
	"strings"
	"sync"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// maxBars is the largest number of refs that get progress bars. More bars don't fit in a terminal window.
const maxBars = 100

// progress displays on stderr how far a command such as "publish" has come with its refs. On a terminal it
// draws a bar for each ref, unless there are more than maxBars. Otherwise it writes a log with a few lines for
// each ref. Its methods identify a ref by its index in refs. It is safe for concurrent use.
//
// Call update with a response of the gRPC method Publish, show with any other state, and announce with a text
// that must appear at once. The log may delay or skip a state.
type progress struct {
	app  *app
	refs []string
	// wait is set if the command waits for the delivery to all sites (--wait).
	wait bool

	// board draws the bars. It is nil if progress writes a log instead.
	board *screen.Board
	// logs has the state of the log of each ref.
	logs []refLog
	// announced has the texts that announce has printed, so that a text about all refs appears only once.
	announced textSet

	// mu guards the output and maxBytesLeft.
	mu sync.Mutex
	// maxBytesLeft has, for each ref, the largest number of remaining bytes that was reported so far.
	maxBytesLeft []int64
}

// refLog is the state of the log of one ref. The Pacer limits how often a line is printed.
type refLog struct {
	screen.Pacer
	// printedNotes has the parts of the agent's messages that were printed, so that each appears only once.
	printedNotes textSet
}

// textSet is a set of strings. The zero value is empty, and it is safe for concurrent use.
type textSet struct{ texts sync.Map }

// add adds text to the set, and reports whether the set lacked it.
func (s *textSet) add(text string) (isNew bool) {
	_, had := s.texts.LoadOrStore(text, true)
	return !had
}

// addNotes splits an agent's message into its notes, which are separated by "; ", and adds them to the set. It
// returns the message with only the notes that were new.
func (s *textSet) addNotes(message string) string {
	var added []string
	for note := range strings.SplitSeq(message, "; ") {
		if s.add(note) {
			added = append(added, note)
		}
	}
	return strings.Join(added, "; ")
}

func (a *app) newProgress(refs []string, wait bool) *progress {
	p := &progress{
		app:          a,
		refs:         refs,
		wait:         wait,
		logs:         make([]refLog, len(refs)),
		maxBytesLeft: make([]int64, len(refs)),
	}
	if a.stderrCaps.Terminal && len(refs) <= maxBars {
		p.board = screen.NewBoard(a.stderr, a.stderrCaps, refs)
	}
	return p
}

// update displays the state of ref i from a response of the agent.
func (p *progress) update(i int, r *adminv1.PublishResponse) {
	if p.hasBars() {
		p.updateBar(i, r)
	} else {
		p.updateLog(i, r)
	}
}

func (p *progress) hasBars() bool { return p.board != nil }

func (p *progress) updateBar(i int, r *adminv1.PublishResponse) {
	p.mu.Lock()
	maxBytesLeft := max(p.maxBytesLeft[i], r.GetBytesLeft())
	p.maxBytesLeft[i] = maxBytesLeft
	p.mu.Unlock()

	text := withNotes(progressText(r, p.wait), r.GetMessage())
	p.show(i, completedFraction(r, p.wait, maxBytesLeft), text, r.GetBytesLeft())
}

func (p *progress) updateLog(i int, r *adminv1.PublishResponse) {
	if r.GetDone() {
		return // The command prints the result itself.
	}
	if !reportsPublished(r) && r.GetMessage() == "" {
		return // There is nothing to tell yet.
	}

	log := &p.logs[i]
	text := progressText(r, p.wait)
	stateKey := text + r.GetMessage() // lets the Pacer ignore a repetition
	log.Set(stateKey, func() {
		// The Pacer may skip this line, so the notes count as printed only here.
		newNotes := log.printedNotes.addNotes(r.GetMessage())
		p.printLine(i, withNotes(text, newNotes))
	})
}

// show displays text as the state of ref i. done is the completed fraction, from 0 to 1. Only a bar uses done
// and bytesLeft.
func (p *progress) show(i int, done float64, text string, bytesLeft int64) {
	if !p.hasBars() {
		p.logs[i].Set(text, func() { p.printLine(i, text) })
		return
	}

	if bytesLeft > 0 {
		text += ", " + view.Bytes(bytesLeft) + " left"
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.board.Set(i, done, text)
}

// announce displays text for ref i immediately. The log prints each text only once, whichever ref it is about.
func (p *progress) announce(i int, text string) {
	if p.hasBars() {
		p.show(i, 0 /* done */, text, 0 /* bytesLeft */)
	} else if p.announced.add(text) {
		p.printLine(i, text)
	}
}

// printLine prints one line of the log for ref i.
func (p *progress) printLine(i int, text string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Fprintln(p.app.stderr, p.refs[i]+": "+screen.Clean(text))
}

// finish ends the log of ref i. It returns the notes in message, the agent's last message, that the log has
// not printed.
func (p *progress) finish(i int, message string) string {
	p.logs[i].Stop()
	return p.logs[i].printedNotes.addNotes(message)
}

// close ends the logs of all refs, and stops drawing the bars.
func (p *progress) close() {
	for i := range p.logs {
		p.logs[i].Stop()
	}
	if p.hasBars() {
		// If writing to stderr fails, there is nowhere to report the error.
		_ = p.board.Close()
	}
}

// progressText describes the state of a publish in a few words. It leaves out the remaining bytes, because
// they change all the time. It mentions the number of copies, which are the registries at headquarters that
// have the image, only while some are missing.
func progressText(r *adminv1.PublishResponse, wait bool) string {
	if !reportsPublished(r) && r.GetMessage() != "" {
		return "waiting" // The message says for what.
	}
	if !reportsPublished(r) {
		return "reading"
	}

	text := fmt.Sprintf("revision %d", r.GetRevision())
	if r.GetCopies() < r.GetCopiesWanted() {
		text += fmt.Sprintf(", %d of ", r.GetCopies()) + view.Plural(int(r.GetCopiesWanted()), "copy", "copies")
	}
	if wait {
		text += fmt.Sprintf(", %d of %s", r.GetDelivered(), view.Plural(int(r.GetSites()), "site"))
	}
	if r.GetFailed() > 0 {
		text += fmt.Sprintf(", %d failed", r.GetFailed())
	}
	return text
}

// withNotes appends notes to text in parentheses, unless notes is empty.
func withNotes(text, notes string) string {
	if notes != "" {
		text += " (" + notes + ")"
	}
	return text
}

// completedFraction returns how much of a publish is done, from 0 to 1. It counts the sites that have the
// image if wait is set, and otherwise the copies at headquarters. maxBytesLeft is the largest number of
// remaining bytes so far, and stands for the total.
func completedFraction(r *adminv1.PublishResponse, wait bool, maxBytesLeft int64) float64 {
	if r.GetDone() {
		return 1
	}

	reached := r.GetCopies()
	want := r.GetCopiesWanted()
	if wait {
		reached = r.GetDelivered()
		want = r.GetSites()
	}
	if !reportsPublished(r) || want == 0 {
		return 0
	}

	completed := min(float64(reached)/float64(want), 1)
	// Fill the rest of the bar in proportion to the bytes that have been transferred.
	if maxBytesLeft > 0 {
		transferred := 1 - float64(r.GetBytesLeft())/float64(maxBytesLeft)
		completed += (1 - completed) * transferred
	}

	const almostDone = 0.999 // The bar is full only when the agent reports that it is done.
	return min(completed, almostDone)
}
