package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Top is the document of `top`, which lists the transfers in progress.
type Top struct {
	SchemaVersion int        `json:"schemaVersion"`
	AsOf          *time.Time `json:"asOf,omitempty"`
	Transfers     []Transfer `json:"transfers"`
	// Links sums up Transfers for each pair of groups.
	Links []Link `json:"links"`
	// LeftOut is the number of transfers that are not listed, because the length of the list is limited.
	LeftOut uint64   `json:"leftOut"`
	Absent  []Absent `json:"absent"`
}

// Transfer is one blob on its way to one site.
type Transfer struct {
	// Ref is the ref that needs the blob, and Blob is the blob's digest.
	Ref  string `json:"ref"`
	Blob string `json:"blob"`
	// Group and Site name the receiver.
	Group string `json:"group"`
	Site  string `json:"site"`
	// FromGroup and From name the group and the site that send the blob. From is empty while there is no
	// source.
	FromGroup string `json:"fromGroup"`
	From      string `json:"from"`

	BytesDone  int64 `json:"bytesDone"`
	BytesTotal int64 `json:"bytesTotal"`
	// Rate is in bytes per second.
	Rate int64 `json:"rate"`
	// A blob is sent in pieces. PiecesDone is how many have arrived, and Pieces is their total number.
	PiecesDone uint64 `json:"piecesDone"`
	Pieces     uint64 `json:"pieces"`

	// Since is when the transfer started.
	Since *time.Time `json:"since"`
	// Queued means that the transfer waits for its turn.
	Queued bool `json:"queued"`
	// Error is the error of the last source that was tried, if no data has arrived since.
	Error string `json:"error"`
}

// Link sums up the transfers from one group to another, or within a group.
type Link struct {
	From      string `json:"from"`
	To        string `json:"to"`
	Transfers int    `json:"transfers"`
	BytesLeft int64  `json:"bytesLeft"`
	Rate      int64  `json:"rate"`
}

// Absent describes a site or a group that did not respond.
type Absent struct {
	Group  string `json:"group"`
	Site   string `json:"site"`
	Reason string `json:"reason"`
}

// TopOf converts a response. It sorts the transfers by the group and the site that receive them.
func TopOf(r *adminv1.TopResponse) Top {
	doc := Top{
		SchemaVersion: SchemaVersion,
		AsOf:          timeOrNil(r.GetAsOf()),
		Transfers:     []Transfer{},
		Links:         []Link{},
		LeftOut:       r.GetLeftOut(),
		Absent:        []Absent{},
	}

	for _, t := range r.GetTransfers() {
		doc.Transfers = append(doc.Transfers, Transfer{
			Ref:        t.GetRef(),
			Blob:       t.GetDigest(),
			Group:      t.GetGroup(),
			Site:       t.GetSite(),
			FromGroup:  t.GetFromGroup(),
			From:       t.GetFrom(),
			BytesDone:  t.GetHave(),
			BytesTotal: t.GetSize(),
			Rate:       t.GetRate(),
			PiecesDone: t.GetPiecesHave(),
			Pieces:     t.GetPieces(),
			Since:      timeOrNil(t.GetSince()),
			Queued:     t.GetQueued(),
			Error:      t.GetError(),
		})
	}
	slices.SortStableFunc(doc.Transfers, func(x, y Transfer) int {
		return cmp.Or(strings.Compare(x.Group, y.Group), strings.Compare(x.Site, y.Site))
	})

	for _, a := range r.GetAbsent() {
		doc.Absent = append(doc.Absent, Absent{Group: a.GetGroup(), Site: a.GetSite(), Reason: a.GetReason()})
	}

	doc.computeLinks()
	return doc
}

// computeLinks fills d.Links from d.Transfers. It ignores transfers without a source.
func (d *Top) computeLinks() {
	linkIndex := map[[2]string]int{}
	for _, t := range d.Transfers {
		if t.From == "" {
			continue
		}

		key := [2]string{t.FromGroup, t.Group}
		i, ok := linkIndex[key]
		if !ok {
			i = len(d.Links)
			linkIndex[key] = i
			d.Links = append(d.Links, Link{From: key[0], To: key[1]})
		}

		link := &d.Links[i]
		link.Transfers++
		link.BytesLeft += max(0, t.BytesTotal-t.BytesDone)
		link.Rate += t.Rate
	}

	slices.SortFunc(d.Links, func(x, y Link) int {
		return cmp.Or(strings.Compare(x.To, y.To), strings.Compare(x.From, y.From))
	})
}

// Text returns a table of the links and a table of the transfers, and names the agents that did not respond.
func (d Top) Text(s Style) string {
	var b strings.Builder
	switch {
	case len(d.Transfers) == 0 && len(d.Absent) > 0:
		b.WriteString("No transfers at the agents that responded.\n")
	case len(d.Transfers) == 0:
		b.WriteString("No transfers.\n")
	default:
		if len(d.Links) > 0 {
			b.WriteString(d.linksTable(s) + "\n")
		}
		b.WriteString(d.transfersTable(s))
	}

	if d.LeftOut > 0 {
		fmt.Fprintf(&b, "%s more transfers are not listed\n", countText(d.LeftOut))
	}
	for _, a := range d.Absent {
		fmt.Fprintf(&b, "%s did not respond: %s\n", s.paint(yellow, Clean(cmp.Or(a.Site, a.Group))), Clean(a.Reason))
	}
	return b.String()
}

func (d Top) linksTable(s Style) string {
	var rows [][]cell
	for _, l := range d.Links {
		rows = append(rows, []cell{
			plain(cmp.Or(l.From, "?") + " → " + l.To),
			number(countText(uint64(l.Transfers))),
			number(cmp.Or(rateText(l.Rate), "0 B/s")),
			number(bytesText(l.BytesLeft)),
			number(timeLeftText(l.BytesLeft, l.Rate)),
		})
	}
	return table(s, []string{"LINK", "BLOBS", "RATE", "BYTES LEFT", "ETA"}, rows)
}

func (d Top) transfersTable(s Style) string {
	var rows [][]cell
	for _, t := range d.Transfers {
		rows = append(rows, t.row(d.AsOf))
	}
	return table(s, []string{"SITE", "FROM", "REF", "BLOB", "DONE", "OF", "PIECES", "RATE", "FOR", "STATE"}, rows)
}

// row returns the cells of the transfer. Its duration is measured up to now.
func (t Transfer) row(now *time.Time) []cell {
	progress := cell{text: "receiving", color: cyan}
	switch {
	case t.Queued:
		progress = cell{text: "queued", color: dim}
	case t.Error != "":
		progress = cell{text: t.Error, color: red}
	case t.From == "":
		progress = cell{text: "finding a source", color: yellow}
	case t.Rate == 0:
		progress = cell{text: "requested", color: yellow}
	}

	done := fmt.Sprintf("%d%%", 100*t.BytesDone/max(t.BytesTotal, 1))
	return []cell{
		plain(t.Site),
		plain(t.From),
		plain(t.Ref),
		plain(digests.Short(t.Blob)),
		number(done),
		number(Bytes(t.BytesTotal)),
		number(countText(t.PiecesDone) + "/" + countText(t.Pieces)),
		number(rateText(t.Rate)),
		number(elapsed(now, t.Since)),
		progress,
	}
}

// timeLeftText returns how long the remaining bytes take at the given rate, or "" if that can't be estimated.
func timeLeftText(bytesLeft, bytesPerSecond int64) string {
	if bytesLeft <= 0 || bytesPerSecond <= 0 {
		return ""
	}

	const maxSeconds = 1e9 // This limit keeps the Duration from overflowing.
	seconds := min(float64(bytesLeft)/float64(bytesPerSecond), maxSeconds)
	return durationText(time.Duration(seconds) * time.Second)
}
