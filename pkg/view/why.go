package view

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/states"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Why is the document of `why`. It follows a ref on its route to one site, and explains why the ref is not
// delivered there.
type Why struct {
	SchemaVersion int    `json:"schemaVersion"`
	Ref           string `json:"ref"`
	Site          string `json:"site"`
	// Digest is the digest that the site should serve, and Revision is the revision of the record that it
	// should have.
	Digest   string `json:"digest"`
	Revision uint64 `json:"revision"`

	State string `json:"state"`
	// Answer is the explanation in one sentence.
	Answer string `json:"answer"`
	// Cause is the fixed word for the problem. It is empty if there is no problem.
	Cause string `json:"cause"`
	// ExactCause is a more precise cause. If it is set, Cause has the more general cause that earlier versions
	// returned.
	ExactCause string `json:"exactCause,omitempty"`
	// Mend describes the fix. It is empty if there is nothing to do.
	Mend string `json:"mend"`

	AsOf  *time.Time `json:"asOf,omitempty"`
	Notes []string   `json:"notes"`
	// Hops lists the groups on the route, from the top down. The last hop is the site.
	Hops []Hop `json:"hops"`
	// Unpublished lists the pushes of the ref to headquarters that are not published yet, newest first.
	Unpublished []Unpublished `json:"unpublished,omitempty"`
	// Version is the version of Digest, such as "2.5.0". It is taken from another tag of the same image.
	Version string `json:"version,omitempty"`
	// Log has the last lines of the log of a version of fanout that the site has taken back.
	Log []string `json:"log,omitempty"`
	// Sentences contains the texts above in a form that can be translated.
	Sentences Sentences `json:"sentences,omitzero"`
}

// Hop is a group on the route of a ref, with the state of the ref at one of its members. For example, the
// route to a site of hq/gd/sz passes hq and hq/gd. The last hop is the site that the request names.
type Hop struct {
	Group string `json:"group"`
	// Root is the site that leads the group.
	Root string `json:"root"`
	// Parent is the group to which this group is attached. DetachedSince is set while it is attached to no
	// parent.
	Parent        string     `json:"parent"`
	DetachedSince *time.Time `json:"detachedSince,omitempty"`
	// Link describes a problem with the connection to the parent, if one is known.
	Link string `json:"link"`
	// Carrier is the member that fetches content from the parent group.
	Carrier string `json:"carrier"`

	// Site is the member whose state of the ref the hop describes, and Registry is the address of its
	// registry.
	Site     string `json:"site"`
	Registry string `json:"registry"`
	State    string `json:"state"`
	// Revision is the latest revision of the catalog that the group has. Want is the revision of the ref's
	// record, which the group has to reach.
	Revision uint64 `json:"revision"`
	Want     uint64 `json:"want"`
	// Digest is the digest that the site serves.
	Digest string `json:"digest"`

	// Reason explains why the ref is not delivered. Cause is the fixed word for that, ExactCause is a more
	// precise one if it is set, and Mend describes the fix.
	Reason     string `json:"reason"`
	Cause      string `json:"cause"`
	ExactCause string `json:"exactCause,omitempty"`
	Mend       string `json:"mend"`
	// Status, Code and Message are the HTTP status, the error code and the message with which the registry
	// answered.
	Status  uint32 `json:"status"`
	Code    string `json:"code"`
	Message string `json:"message"`
	// Since is when State began.
	Since *time.Time `json:"since"`

	// Source is the site that sends Blob, which is the digest of the blob that the site waits for.
	Source string `json:"source"`
	Blob   string `json:"blob"`
	// DeltaStep is set while the blob waits for a step of the work on a delta: "base" for the similar layer
	// from which the delta starts, "make" while the delta is made, and "rebuild" while the blob is rebuilt
	// from it.
	DeltaStep string `json:"deltaStep,omitempty"`
	// BytesDone, BytesTotal and Rate describe the transfer of Blob. BytesLeft is how much the site still has
	// to fetch for the whole ref.
	BytesDone  int64 `json:"bytesDone"`
	BytesTotal int64 `json:"bytesTotal"`
	BytesLeft  int64 `json:"bytesLeft"`
	Rate       int64 `json:"rate"`

	// Attempts is the number of consecutive failed attempts.
	Attempts    uint32     `json:"attempts"`
	NextAttempt *time.Time `json:"nextAttempt,omitempty"`
	LastContact *time.Time `json:"lastContact,omitempty"`
	// Live means that the hop has answered just now. Otherwise the fields are from its report at LastContact,
	// and Away may explain why it could not be asked.
	Live bool   `json:"live"`
	Away string `json:"away"`

	// Receipt describes when and from where the site got the ref. It may be nil.
	Receipt *Receipt `json:"receipt,omitempty"`
	// Summary describes the cause in words.
	Summary string `json:"summary"`
	// BlobSince is when the blob was requested.
	BlobSince *time.Time `json:"blobSince,omitempty"`
	// Sentences contains the texts above in a form that can be translated.
	Sentences Sentences `json:"sentences,omitzero"`
}

// Receipt describes the delivery of a ref to a site.
type Receipt struct {
	At *time.Time `json:"at,omitempty"`
	// Bytes is how much the site fetched from other sites, and Sources lists these sites.
	Bytes   int64    `json:"bytes"`
	Sources []string `json:"sources"`
	// BytesSaved is how many more bytes the site would have fetched without deltas.
	BytesSaved int64 `json:"bytesSaved,omitempty"`
}

// WhyOf converts a response to the document of `why`.
func WhyOf(r *adminv1.WhyResponse) Why {
	doc := Why{
		SchemaVersion: SchemaVersion,
		Ref:           r.GetRef(),
		Site:          r.GetSite(),
		Digest:        r.GetDigest(),
		Revision:      r.GetRevision(),
		State:         r.GetState(),
		Version:       r.GetVersion(),
		Answer:        r.GetAnswer(),
		Cause:         r.GetCause(),
		ExactCause:    r.GetExactCause(),
		Mend:          r.GetMend(),
		AsOf:          timeOrNil(r.GetAsOf()),
		Notes:         append([]string{}, r.GetNotes()...),
		Hops:          []Hop{},
		Log:           r.GetLog(),
		Unpublished:   unpublishedOf(r.GetUnpublished()),
		Sentences: Sentences{
			Answer: sentenceOf(r.GetAnswer(), r.GetAnswerSentence()),
			Mend:   sentenceOf(r.GetMend(), r.GetMendSentence()),
		},
	}

	for _, h := range r.GetHops() {
		doc.Hops = append(doc.Hops, hopOf(h))
	}
	return doc
}

func hopOf(h *adminv1.WhyHop) Hop {
	condition := h.GetTrouble()
	blob := h.GetBlob()
	doc := Hop{
		Group:         h.GetGroup(),
		Root:          h.GetRoot(),
		Parent:        h.GetParent(),
		DetachedSince: timeOrNil(h.GetDetachedSince()),
		Link:          h.GetLink(),
		Carrier:       h.GetCarrier(),
		Site:          h.GetSite(),
		Registry:      h.GetRegistry(),
		State:         h.GetState(),
		Revision:      h.GetRevision(),
		Want:          h.GetWant(),
		Digest:        h.GetDigest(),
		Reason:        h.GetReason(),
		Cause:         condition.GetCause(),
		ExactCause:    condition.GetExactCause(),
		Mend:          condition.GetMend(),
		Status:        condition.GetStatus(),
		Code:          condition.GetCode(),
		Message:       condition.GetMessage(),
		Summary:       condition.GetSummary(),
		Since:         timeOrNil(h.GetSince()),
		Source:        blob.GetSource(),
		Blob:          blob.GetDigest(),
		BytesDone:     blob.GetHave(),
		BytesTotal:    blob.GetSize(),
		BytesLeft:     h.GetBytesLeft(),
		Rate:          blob.GetRate(),
		DeltaStep:     states.DeltaSteps[blob.GetDeltaStep()].Name,
		BlobSince:     timeOrNil(blob.GetSince()),
		Attempts:      h.GetAttempts(),
		NextAttempt:   timeOrNil(h.GetNextAttempt()),
		LastContact:   timeOrNil(h.GetLastContact()),
		Live:          h.GetLive(),
		Away:          h.GetAway(),
		Sentences:     sentencesOf(h, condition),
	}

	if r := h.GetReceipt(); r != nil {
		doc.Receipt = &Receipt{
			At:         timeOrNil(r.GetAt()),
			Bytes:      r.GetBytes(),
			Sources:    append([]string{}, r.GetSources()...),
			BytesSaved: r.GetBytesSaved(),
		}
	}
	return doc
}

// Text returns the answer, the route from the top down, the notes and the fix.
func (w Why) Text(s Style) string {
	var b strings.Builder
	b.WriteString(s.paint(bold, Clean(w.Answer)) + "\n")
	if len(w.Hops) > 0 {
		b.WriteString("\n")
	}
	for i, h := range w.Hops {
		isLast := i == len(w.Hops)-1
		h.write(&b, s, w.AsOf, isLast)
	}

	for _, n := range w.Notes {
		b.WriteString("\n" + Clean(n) + "\n")
	}
	if len(w.Log) > 0 {
		b.WriteString("\n" + s.paint(bold, "The end of its log") + "\n")
	}
	for _, line := range w.Log {
		b.WriteString("  " + Clean(line) + "\n")
	}
	if w.Mend != "" {
		b.WriteString("\n" + s.paint(bold, "What to do") + "  " + Clean(w.Mend) + "\n")
	}
	return b.String()
}

// write writes a line for the hop to b, followed by its details. isLast means that the hop is the end of the
// route.
func (h Hop) write(b *strings.Builder, s Style, now *time.Time, isLast bool) {
	name := h.Group
	if h.Site != "" {
		name += "  " + h.Site
	}
	revision := fmt.Sprintf("revision %s of %s", countText(h.Revision), countText(h.Want))
	if h.Revision >= h.Want {
		revision = "revision " + countText(h.Revision)
	}

	mark := stateMark(states.Ref(h.State))
	color := stateColor(h.State)

	fmt.Fprintf(b, "%s %s  %s  %s\n",
		s.paint(color, mark), s.paint(bold, Clean(name)), s.paint(color, Clean(h.State)), revision)
	for _, line := range h.details(now, isLast) {
		b.WriteString("    " + Clean(line) + "\n")
	}
}

// stateMark returns the symbol with which the line of a hop begins.
func stateMark(state states.Ref) string {
	switch state {
	case states.Delivered:
		return "✓"
	case states.Failed, states.Drifted, states.Unpublished:
		return "✗"
	case states.Delivering, states.Waiting:
		return "…"
	case states.Held:
		return "⏸"
	}
	return "·"
}

// causeText explains why the ref is not delivered at the hop. It returns "" if no explanation is needed.
func (h Hop) causeText() string {
	if h.isOnlySilent() {
		return "" // The line "no response" already says so.
	}
	if h.Summary == "" {
		return h.Reason // There is no shorter text than the full error.
	}
	if states.Ref(h.State) == states.Delivered {
		return "" // The cause in Summary has not kept the ref from arriving.
	}
	return h.Summary
}

// isOnlySilent reports whether the only problem of the hop is that it does not respond. Away already describes
// that problem.
func (h Hop) isOnlySilent() bool {
	isSilenceCause := h.Cause == cause.Unreachable || h.Cause == cause.Unheard
	return h.Away != "" && isSilenceCause
}

// groupFacts describes the group of the hop in short phrases: its leader, its carrier, its parent and its last report.
func (h Hop) groupFacts(now *time.Time) (facts []string) {
	if h.Root != "" {
		facts = append(facts, "root "+h.Root)
	}
	if h.Carrier != "" && h.Carrier != h.Root {
		facts = append(facts, "carrier "+h.Carrier)
	}

	switch {
	case h.DetachedSince != nil:
		facts = append(facts, "not attached to a parent for "+elapsed(now, h.DetachedSince))
	case h.Parent != "":
		facts = append(facts, "attached to "+h.Parent)
	}

	switch {
	case h.Live:
		// The hop has just answered, so the time of its last report does not matter.
	case h.LastContact != nil:
		facts = append(facts, "last report "+ago(now, h.LastContact))
	case h.Away != "":
		// The line "no response" is printed instead, and contains the time.
	default:
		facts = append(facts, "no report yet")
	}
	return facts
}

// details returns the lines that are displayed below the line of the hop. Only the last hop displays its
// receipt.
func (h Hop) details(now *time.Time, isLast bool) (lines []string) {
	add := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }

	if facts := h.groupFacts(now); len(facts) > 0 {
		add("%s", strings.Join(facts, ", "))
	}
	if h.Link != "" {
		add("link: %s", h.Link)
	}
	if h.Away != "" {
		add("no response: %s", h.Away)
	}

	if r := h.Receipt; r != nil && isLast {
		add("delivered %s, %s%s", ago(now, r.At), Bytes(r.Bytes), sourcesText(r.Sources))
		if r.BytesSaved > 0 {
			add("deltas saved %s", Bytes(r.BytesSaved))
		}
	}

	if text := h.causeText(); text != "" {
		add("%s", text)
	}
	if h.Attempts > 0 {
		attempts := strings.Join(retryDetails(h.Attempts, h.NextAttempt, now), ", ")
		add("%s, since %s", attempts, cmp.Or(ago(now, h.Since), "an unknown time"))
	}

	if h.Blob != "" {
		add("%s", h.blobText(now))
	}
	if h.BytesLeft > 0 {
		add("%s left in total", Bytes(h.BytesLeft))
	}
	return lines
}

// blobText describes the blob that the site waits for: its progress, its source, and its rate. If there is no
// rate, it says why.
func (h Hop) blobText(now *time.Time) string {
	progress := fmt.Sprintf("blob %s: %s of %s", digests.Short(h.Blob), Bytes(h.BytesDone), Bytes(h.BytesTotal))
	if h.Source != "" {
		progress += " from " + h.Source
	}
	return fmt.Sprintf("%s, %s", progress, cmp.Or(rateText(h.Rate), h.blobWaitText(now)))
}

// blobWaitText describes the state of the blob for the case that no data is arriving.
func (h Hop) blobWaitText(now *time.Time) string {
	// The blob may be sent as a delta, which is its difference from a similar layer, and wait for that work.
	for _, step := range states.DeltaSteps {
		if step.Name == h.DeltaStep {
			return step.Sentence.GetText()
		}
	}

	if now != nil && h.BlobSince != nil && now.Sub(*h.BlobSince) < blobRequestGrace {
		return "just requested"
	}
	return "no data received"
}

// blobRequestGrace is how long a blob without data is described as "just requested" instead of "no data
// received".
const blobRequestGrace = 5 * time.Second

// sourcesText returns " from " followed by the sources, or "" if there are none.
func sourcesText(sources []string) string {
	if len(sources) == 0 {
		return ""
	}
	return " from " + strings.Join(sources, ", ")
}
