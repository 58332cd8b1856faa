package screen

import (
	"io"
	"strings"
	"sync"
	"time"

	"github.com/cheggaaa/pb/v3"
)

const (
	// refreshInterval is the shortest time between two updates.
	refreshInterval = 100 * time.Millisecond
	// barSteps is the number of steps between an empty and a full bar.
	barSteps = 1000
	// defaultWidth is the width that is assumed for a terminal of unknown size, in columns.
	defaultWidth = 80
	// maxBarWidth is the maximum width of a bar with its name and text, in columns.
	maxBarWidth = 120
)

const barTemplate = pb.ProgressBarTemplate(`{{string . "name"}} {{bar . "[" "=" ">" " " "]"}} {{percent .}} {{string . "text"}}`)

// Board displays several progress bars until it is closed. It is safe for concurrent use.
type Board struct {
	frame *Frame

	mu    sync.Mutex
	bars  []*pb.ProgressBar
	dirty bool  // the bars have changed since they were last drawn
	err   error // the first error from drawing; nothing is drawn after it

	stop     chan struct{} // closed to end run
	stopped  chan struct{} // closed when run has returned
	stopOnce sync.Once
}

// NewBoard returns a board with one bar for each name, and starts to draw it. The caller must call Close.
func NewBoard(w io.Writer, caps Caps, names []string) *Board {
	b := &Board{frame: NewFrame(w, caps), stop: make(chan struct{}), stopped: make(chan struct{}), dirty: true}

	widest := 0
	for _, name := range names {
		widest = max(widest, pb.CellCount(name))
	}
	for _, name := range names {
		bar := pb.New(barSteps).SetTemplate(barTemplate).SetWriter(io.Discard)
		// The board draws the bars itself, so they need no goroutines.
		bar.Set(pb.Static, true).Set(pb.Terminal, true).Set(pb.Color, caps.Color)
		paddedName := name + strings.Repeat(" ", widest-pb.CellCount(name))
		bar.Set("name", paddedName).Set("text", "")
		b.bars = append(b.bars, bar)
	}

	go b.run()
	return b
}

// Set updates the i-th bar: its progress from 0 to 1, and its text.
func (b *Board) Set(i int, done float64, text string) {
	b.mu.Lock()
	defer b.mu.Unlock()

	fraction := min(max(done, 0), 1)
	b.bars[i].SetCurrent(int64(barSteps*fraction)).Set("text", Clean(text))
	b.dirty = true
}

// Close draws the final state and stops the updates. It returns the first error from drawing.
func (b *Board) Close() error {
	b.stopOnce.Do(func() { close(b.stop) })
	<-b.stopped
	return b.err
}

func (b *Board) run() {
	defer close(b.stopped)
	tick := time.NewTicker(refreshInterval)
	defer tick.Stop()

	for {
		b.draw()
		select {
		case <-tick.C:
		case <-b.stop:
			b.draw()
			return
		}
	}
}

func (b *Board) draw() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.dirty || b.err != nil {
		return
	}
	b.dirty = false

	width, _ := b.frame.caps.Size()
	if width <= 0 {
		width = defaultWidth
	}

	var lines strings.Builder
	for _, bar := range b.bars {
		bar.SetWidth(min(width-1, maxBarWidth))
		lines.WriteString(bar.String() + "\n")
	}
	b.err = b.frame.Draw(lines.String())
}
