package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/domain/budget"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Links is the document of `links`. A link is the network connection between a group and its parent.
type Links struct {
	SchemaVersion int         `json:"schemaVersion"`
	AsOf          *time.Time  `json:"asOf,omitempty"`
	Links         []groupLink `json:"links"`
	// Absent lists the sites and groups that did not answer.
	Absent []Absent `json:"absent"`
}

// groupLink describes the link from a group's parent to the group. Headquarters has an entry without a parent,
// for the budget of its children.
type groupLink struct {
	Group  string `json:"group"`
	Parent string `json:"parent"`
	// Carrier is the member that fetches content over the link.
	Carrier string `json:"carrier"`

	// Rate is the current rate, and Capacity the rate at which the link was last seen full. Capacity is 0 if
	// it is not known.
	Rate     int64 `json:"bitsPerSecond"`
	Capacity int64 `json:"capacityBitsPerSecond"`
	// Budget limits this link, and Children limits all links to the group's children together. Each is nil if
	// there never is such a limit.
	Budget   *linkBudget `json:"budget"`
	Children *linkBudget `json:"children"`
	// Backlog is the content that the group lacks, with the highest class first.
	Backlog []linkBacklog `json:"backlog"`

	// BytesToday and BytesMonth count the traffic in both directions.
	BytesToday int64 `json:"bytesToday"`
	BytesMonth int64 `json:"bytesMonth"`
	// SavedToday and SavedMonth count the additional bytes that would have been sent without deltas.
	SavedToday int64 `json:"savedToday,omitempty"`
	SavedMonth int64 `json:"savedMonth,omitempty"`
	// Timezone is the zone in which days and months begin.
	Timezone string `json:"timezone"`
	// Day has the samples of the last 24 hours, oldest first. It is set only on request.
	Day []linkSample `json:"day,omitempty"`
	// Unknown is the reason why the rates, the backlog and the bytes are not known. It is empty if they are
	// known.
	Unknown string `json:"unknown"`
	// BytesLastMonth and SavedLastMonth are absent if that month is not known in full.
	BytesLastMonth *int64 `json:"bytesLastMonth,omitempty"`
	SavedLastMonth *int64 `json:"savedLastMonth,omitempty"`
}

// linkBudget is the current limit of a link, and its next change.
type linkBudget struct {
	// Name is the name of the budget. It is empty if there is only an override, or a limit in the
	// configuration.
	Name string `json:"name"`
	// Rate is nil if there is no limit now, and 0 if no content may pass.
	Rate          *int64        `json:"bitsPerSecond"`
	Next          *linkChange   `json:"next"`
	Override      *linkOverride `json:"override"`
	UrgentExceeds bool          `json:"urgentExceeds"`
	// Configured is the carrier's limits.download or limits.upload. It is 0 if that is not set.
	Configured int64 `json:"configuredBitsPerSecond"`
}

// linkChange is a scheduled change of a limit. A nil Rate means that the limit ends.
type linkChange struct {
	At   *time.Time `json:"at"`
	Rate *int64     `json:"bitsPerSecond"`
}

// linkOverride describes who replaced the budget of a link, why, and until when.
type linkOverride struct {
	Until  *time.Time `json:"until"`
	By     string     `json:"by"`
	Reason string     `json:"reason"`
}

// linkBacklog is the content of one class (priority) that a group lacks.
type linkBacklog struct {
	Class string `json:"class"`
	Refs  uint64 `json:"refs"`
	Bytes int64  `json:"bytes"`
	// DoneAt estimates when this class and all higher classes will have arrived. It is nil without an
	// estimate.
	DoneAt *time.Time `json:"doneAt"`
}

// linkSample is the use of a link during a quarter of an hour. Budget is the highest limit in that time, and
// nil means no limit.
type linkSample struct {
	Start  *time.Time `json:"start"`
	Bytes  int64      `json:"bytes"`
	Budget *int64     `json:"budgetBitsPerSecond"`
}

// LinksOf converts the response of Links to its document.
func LinksOf(resp *adminv1.LinksResponse) Links {
	doc := Links{
		SchemaVersion: SchemaVersion,
		AsOf:          timeOrNil(resp.GetAsOf()),
		Links:         []groupLink{},
		Absent:        []Absent{},
	}

	for _, reported := range resp.GetLinks() {
		link := groupLink{
			Group:      reported.GetGroup(),
			Parent:     reported.GetParent(),
			Carrier:    reported.GetCarrier(),
			Rate:       reported.GetRate(),
			Capacity:   reported.GetCapacity(),
			Budget:     linkBudgetOf(reported.GetBudget()),
			Children:   linkBudgetOf(reported.GetChildren()),
			Backlog:    []linkBacklog{},
			BytesToday: reported.GetBytesToday(),
			BytesMonth: reported.GetBytesMonth(),
			Timezone:   reported.GetTimezone(),
			Unknown:    reported.GetUnknown(),
			SavedToday: reported.GetSavedToday(),
			SavedMonth: reported.GetSavedMonth(),
		}
		if reported.BytesLastMonth != nil {
			link.BytesLastMonth = new(reported.GetBytesLastMonth())
			link.SavedLastMonth = new(reported.GetSavedLastMonth())
		}

		for _, c := range reported.GetBacklog() {
			class := strings.ToLower(strings.TrimPrefix(c.GetPriority().String(), "PRIORITY_"))
			link.Backlog = append(link.Backlog, linkBacklog{
				Class:  class,
				Refs:   c.GetRefs(),
				Bytes:  c.GetBytes(),
				DoneAt: timeOrNil(c.GetDoneAt()),
			})
		}
		for _, s := range reported.GetDay() {
			link.Day = append(link.Day, linkSample{
				Start:  timeOrNil(s.GetStart()),
				Bytes:  s.GetBytes(),
				Budget: limitOrNil(s.GetBudget()),
			})
		}

		doc.Links = append(doc.Links, link)
	}

	for _, a := range resp.GetAbsent() {
		doc.Absent = append(doc.Absent, Absent{Group: a.GetGroup(), Site: a.GetSite(), Reason: a.GetReason()})
	}
	return doc
}

// limitOrNil converts a rate limit. It returns nil for a negative rate, which stands for no limit.
func limitOrNil(rate int64) *int64 {
	if rate < 0 {
		return nil
	}
	return &rate
}

// linkBudgetOf converts the budget of a link. It returns nil if x is nil.
func linkBudgetOf(x *adminv1.LinkBudget) *linkBudget {
	if x == nil {
		return nil
	}

	b := &linkBudget{
		Name:          x.GetName(),
		Rate:          limitOrNil(x.GetRate()),
		UrgentExceeds: x.GetUrgentExceeds(),
		Configured:    x.GetConfigured(),
	}
	if x.GetNextChange() != nil {
		b.Next = &linkChange{At: timeOrNil(x.GetNextChange()), Rate: limitOrNil(x.GetNextRate())}
	}
	if o := x.GetOverride(); o != nil {
		b.Override = &linkOverride{Until: timeOrNil(o.GetUntil()), By: o.GetBy(), Reason: o.GetReason()}
	}
	return b
}

// Text returns a table with a row for each link. A link that has the samples of its last day is described in
// detail instead.
func (d Links) Text(style Style) string {
	var sections []string
	var rows [][]cell
	var notes string
	for _, l := range d.Links {
		if len(l.Day) > 0 {
			sections = append(sections, l.detailsText(style, d.AsOf))
			continue
		}
		// The entry of headquarters has no parent, and so no link of its own.
		if l.Parent != "" {
			rows = append(rows, l.row(d.AsOf))
		}
		if b := l.Children; b != nil {
			notes += fmt.Sprintf("All children of %s together: %s\n", Clean(l.Group), b.text(d.AsOf))
		}
	}
	notes += d.absentText(style)

	if len(rows) > 0 {
		head := []string{
			"GROUP", "RATE", "BUDGET", "NEXT", "BACKLOG", "ETA", "TODAY", "MONTH", "LAST MONTH", "SAVED TODAY/MONTH", "NOTE",
		}
		head, rows, _ = withoutEmptyColumns(head, rows)
		sections = append(sections, table(style, head, rows))
	}
	if len(sections) == 0 {
		sections = append(sections, "No links: there are no groups below this one.\n")
	}
	if notes != "" {
		sections = append(sections, notes)
	}
	return strings.Join(sections, "\n")
}

// absentText returns a line for each site or group that did not answer, unless its link already says that the
// values are unknown.
func (d Links) absentText(style Style) (text string) {
	for _, a := range d.Absent {
		isUnknownLink := func(l groupLink) bool { return l.Group == a.Group && l.Unknown != "" }
		if !slices.ContainsFunc(d.Links, isUnknownLink) {
			text += fmt.Sprintf("%s did not respond, so bytes are missing above: %s\n",
				style.paint(yellow, Clean(cmp.Or(a.Site, a.Group))), Clean(a.Reason))
		}
	}
	return text
}

// row returns the cells of the link for the table in Links.Text. now is the time of the document.
func (l groupLink) row(now *time.Time) []cell {
	limit := cell{text: "unlimited", color: dim}
	next := ""
	if b := l.Budget; b != nil {
		limit = plain(limitText(b.Rate))
		next = b.Next.text(now)
		if b.Override != nil {
			limit = cell{text: limit.text + " (override)", color: yellow}
		}
	}

	if l.Unknown != "" {
		// Only the columns GROUP, BUDGET, NEXT and NOTE are filled.
		return []cell{plain(l.Group), {}, limit, plain(next), {}, {}, {}, {}, {}, {}, {text: l.Unknown, color: red}}
	}

	var lastMonth, saved string
	if l.BytesLastMonth != nil {
		lastMonth = Bytes(*l.BytesLastMonth)
	}
	if l.SavedMonth > 0 {
		saved = Bytes(l.SavedToday) + " / " + Bytes(l.SavedMonth)
	}

	var bytesLeft int64
	var eta string
	var classes []string
	for _, c := range l.Backlog {
		bytesLeft += c.Bytes
		// The last estimate stays, because it includes all earlier classes.
		eta = c.etaText(now)
		classes = append(classes, c.Class+" "+Bytes(c.Bytes))
	}

	return []cell{
		plain(l.Group),
		number(measuredRateText(l.Rate)),
		limit,
		plain(next),
		number(Bytes(bytesLeft)),
		number(eta),
		number(Bytes(l.BytesToday)),
		labeledNumber(Bytes(l.BytesMonth)),
		labeledNumber(lastMonth),
		labeledNumber(saved),
		plain(strings.Join(classes, ", ")),
	}
}

// detailsText describes one link with a line for each fact, followed by a table of its backlog.
func (l groupLink) detailsText(style Style, now *time.Time) string {
	const labelWidth = 12
	const continued = "" // the label of a line that continues the previous one
	var out strings.Builder
	writeLine := func(label, format string, args ...any) {
		fmt.Fprintf(&out, "%s%s\n", pad(label, labelWidth), Clean(fmt.Sprintf(format, args...)))
	}

	writeLine("Link:", "%s → %s", l.Parent, l.Group)
	if l.Unknown != "" {
		writeLine("Incomplete:", "%s", l.Unknown)
	}
	writeLine("Carrier:", "%s", cmp.Or(l.Carrier, "none"))
	writeLine("Rate:", "%s", measuredRateText(l.Rate))
	if l.Capacity > 0 {
		writeLine("Capacity:", "%s, when it was last full", measuredRateText(l.Capacity))
	}

	writeLine("Budget:", "%s", l.Budget.text(now))
	for _, remark := range l.Budget.remarks() {
		writeLine(continued, "%s", remark)
	}
	if l.Children != nil {
		writeLine("Children:", "%s", l.Children.text(now))
	}

	writeLine("Used:", "%s today, %s this month (%s)", Bytes(l.BytesToday), Bytes(l.BytesMonth), l.Timezone)
	if l.SavedMonth > 0 {
		writeLine("Saved:", "%s today, %s this month, by deltas", Bytes(l.SavedToday), Bytes(l.SavedMonth))
	}
	if l.BytesLastMonth != nil {
		text := Bytes(*l.BytesLastMonth)
		if saved := l.SavedLastMonth; saved != nil && *saved > 0 {
			text += " used, " + Bytes(*saved) + " saved"
		}
		writeLine("Last month:", "%s", text)
	}
	writeLine("Last day:", "%s", l.lastDayText())

	var rows [][]cell
	for _, c := range l.Backlog {
		rows = append(rows, []cell{plain(c.Class), number(countText(c.Refs)), number(Bytes(c.Bytes)), number(c.etaText(now))})
	}
	if len(rows) > 0 {
		out.WriteString("\n" + table(style, []string{"CLASS", "REFS", "BYTES LEFT", "ETA"}, rows))
	} else if l.Unknown == "" {
		writeLine("Backlog:", "none")
	}
	return out.String()
}

// lastDayText returns a bar chart of the bytes that arrived in each hour, oldest first, followed by their sum.
func (l groupLink) lastDayText() string {
	const samplesPerHour = 4
	var bytesPerHour []int64
	var total int64
	for quarters := range slices.Chunk(l.Day, samplesPerHour) {
		var hourBytes int64
		for _, q := range quarters {
			hourBytes += max(q.Bytes, 0)
		}
		bytesPerHour = append(bytesPerHour, hourBytes)
		total += hourBytes
	}

	// The busiest hour gets the highest bar.
	levels := []rune("▁▂▃▄▅▆▇█")
	bars := ""
	for _, bytes := range bytesPerHour {
		level := bytes * int64(len(levels)-1) / max(slices.Max(bytesPerHour), 1)
		bars += string(levels[level])
	}
	return bars + " " + Bytes(total) + " received"
}

// text describes a limit with its name and its next change. b may be nil, which means no limit.
func (b *linkBudget) text(now *time.Time) string {
	if b == nil {
		return limitText(nil /* rate */)
	}

	text := limitText(b.Rate)
	if b.Name != "" {
		text += " (" + Clean(b.Name) + ")"
	}
	if b.Next != nil {
		text += ", then " + b.Next.text(now)
	}
	return text
}

// remarks returns a line for each thing that modifies the budget of a link. b may be nil.
func (b *linkBudget) remarks() (lines []string) {
	if b == nil {
		return nil
	}

	if o := b.Override; o != nil {
		override := fmt.Sprintf("override by %s until %s: %s", o.By, timeText(o.Until), o.Reason)
		lines = append(lines, strings.TrimSuffix(override, ": ")) // the reason may be empty
	}
	if b.Configured > 0 {
		lines = append(lines, fmt.Sprintf("limits.download is %s", measuredRateText(b.Configured)))
	}
	if b.UrgentExceeds {
		lines = append(lines, "urgent content may exceed the budget")
	}
	return lines
}

// text returns the next limit and the time until it applies. It returns "" if c is nil or a time is not known.
func (c *linkChange) text(now *time.Time) string {
	if c == nil || c.At == nil || now == nil {
		return ""
	}
	return limitText(c.Rate) + " in " + durationText(c.At.Sub(*now))
}

// etaText returns the estimated time until the content has arrived.
func (c linkBacklog) etaText(now *time.Time) string {
	if c.DoneAt == nil || now == nil {
		return "unknown"
	}
	return durationText(c.DoneAt.Sub(*now))
}

// limitText formats a rate limit, in bits per second. A nil rate means no limit.
func limitText(rate *int64) string {
	switch {
	case rate == nil:
		return "unlimited"
	case *rate == 0:
		return "closed"
	}
	return budget.FormatRate(*rate)
}

// measuredRateText formats a measured rate, in bits per second, rounded to three significant digits.
func measuredRateText(rate int64) string {
	// unit is the place value of the third digit, such as 100 for 12345.
	unit := int64(1)
	for rate/unit >= 1000 {
		unit *= 10
	}

	// Adding half a unit rounds to the nearest multiple of unit.
	return budget.FormatRate((rate + unit/2) / unit * unit)
}
