package main

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// maxBars is the largest number of refs with progress bars. More don't fit in a window.
const maxBars = 100

// progress shows the progress of publishes on stderr: as bars on a terminal, otherwise as a few lines for each
// ref. It is safe for concurrent use.
type progress struct {
	app          *app
	refs         []string
	wait         bool
	board        *screen.Board
	logs         []refLog // by ref
	printedNotes textSet  // notes that concern all refs
	mu           sync.Mutex
	maxBytesLeft []int64 // largest number of bytes left so far
}

// refLog is the progress of one ref without a terminal.
type refLog struct {
	screen.Pacer
	printedNotes textSet
}

// textSet is a set of the texts that were printed. It is safe for concurrent use.
type textSet struct{ texts sync.Map }

// add adds a text, and reports whether it is new.
func (s *textSet) add(text string) bool {
	_, had := s.texts.LoadOrStore(text, true)
	return !had
}

// addNotes adds the notes in an agent's message, and returns the new ones.
func (s *textSet) addNotes(message string) string {
	return strings.Join(slices.DeleteFunc(strings.Split(message, "; "), func(n string) bool { return !s.add(n) }), "; ")
}

func (a *app) newProgress(refs []string, wait bool) *progress {
	p := &progress{app: a, refs: refs, wait: wait, logs: make([]refLog, len(refs)), maxBytesLeft: make([]int64, len(refs))}
	if a.stderrCaps.Terminal && len(refs) <= maxBars {
		p.board = screen.NewBoard(a.stderr, a.stderrCaps, refs)
	}
	return p
}

func (p *progress) update(i int, r *adminv1.PublishResponse) {
	p.mu.Lock()
	maxBytesLeft := max(p.maxBytesLeft[i], r.GetBytesLeft())
	p.maxBytesLeft[i] = maxBytesLeft
	p.mu.Unlock()
	switch text, log := progressText(r, p.wait), &p.logs[i]; {
	case p.board != nil:
		p.show(i, completedFraction(r, p.wait, maxBytesLeft), withNotes(text, r.GetMessage()), r.GetBytesLeft())
	case !r.GetDone() && (r.GetRevision() > 0 || r.GetMessage() != ""):
		log.Set(text+r.GetMessage(), func() { p.printLine(i, withNotes(text, log.printedNotes.addNotes(r.GetMessage()))) })
	}
}

// show shows the progress of the i-th ref, from 0 to 1.
func (p *progress) show(i int, done float64, text string, bytesLeft int64) {
	if p.board == nil {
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

// note shows a text at once. A log gets it only the first time.
func (p *progress) note(i int, text string) {
	if p.board != nil {
		p.show(i, 0, text, 0)
	} else if p.printedNotes.add(text) {
		p.printLine(i, text)
	}
}

func (p *progress) printLine(i int, text string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Fprintln(p.app.stderr, p.refs[i]+": "+screen.Clean(text))
}

// finish ends the log of a ref, and returns the notes of its last message that the log does not have.
func (p *progress) finish(i int, message string) string {
	p.logs[i].Stop()
	return p.logs[i].printedNotes.addNotes(message)
}

func (p *progress) close() {
	for i := range p.logs {
		p.logs[i].Stop()
	}
	if p.board != nil {
		// if stderr doesn't work, there is no place for an error
		_ = p.board.Close()
	}
}

// progressText omits the bytes left, because they change all the time. It counts the copies only while some are missing.
func progressText(r *adminv1.PublishResponse, wait bool) string {
	text := "reading"
	if r.GetRevision() > 0 {
		text = fmt.Sprintf("revision %d", r.GetRevision())
		if r.GetCopies() < r.GetCopiesWanted() {
			text += fmt.Sprintf(", %d of ", r.GetCopies()) + view.Plural(int(r.GetCopiesWanted()), "copy", "copies")
		}
		if wait {
			text += fmt.Sprintf(", %d of %s", r.GetDelivered(), view.Plural(int(r.GetSites()), "site"))
		}
		if r.GetFailed() > 0 {
			text += fmt.Sprintf(", %d failed", r.GetFailed())
		}
	}
	return text
}

func withNotes(text, notes string) string {
	if notes != "" {
		text += " (" + notes + ")"
	}
	return text
}

// completedFraction returns the share of completed sites or copies. It includes the bytes of transfers in progress.
func completedFraction(r *adminv1.PublishResponse, wait bool, maxBytesLeft int64) float64 {
	if r.GetDone() {
		return 1
	}
	have := r.GetCopies()
	want := r.GetCopiesWanted()
	if wait {
		have = r.GetDelivered()
		want = r.GetSites()
	}
	if r.GetRevision() == 0 || want == 0 {
		return 0
	}
	completed := min(float64(have)/float64(want), 1)
	if maxBytesLeft > 0 {
		completed += (1 - completed) * (1 - float64(r.GetBytesLeft())/float64(maxBytesLeft))
	}
	return min(completed, 0.999)
}
