package view

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// Savings is the document of `savings`, which shows how many bytes deltas save when an old image is updated to
// a new one. A delta is the difference between a new layer and a similar layer that a site already has.
type Savings struct {
	SchemaVersion int            `json:"schemaVersion"`
	Old           string         `json:"old"`
	New           string         `json:"new"`
	Images        []SavingsImage `json:"images"`
	// NewPlatforms lists the platforms that were not compared, because only the new image has them.
	NewPlatforms []string `json:"newPlatforms"`

	// ChangedBytes is the size of the layers that the old image lacks. SentBytes is the number of bytes that
	// are sent for these layers.
	ChangedBytes int64 `json:"changedBytes"`
	SentBytes    int64 `json:"sentBytes"`
	// Factor is ChangedBytes divided by SentBytes, or 1 if nothing has changed.
	Factor float64 `json:"factor"`
	// RebuildSeconds is how long one ordinary CPU core needs to rebuild the layers at a site that receives the
	// deltas.
	RebuildSeconds float64 `json:"rebuildSeconds"`
}

// SavingsImage lists the layers of the new image for one platform. Platform is empty if it is not known.
type SavingsImage struct {
	Platform string         `json:"platform"`
	Layers   []SavingsLayer `json:"layers"`
}

// SavingsLayer is a layer of the new image.
type SavingsLayer struct {
	Digest    string `json:"digest"`
	Bytes     int64  `json:"bytes"`
	SentBytes int64  `json:"sentBytes"`
	// Reason explains why no delta is sent. It is one of the NoDelta constants, or empty if a delta is sent.
	Reason string `json:"reason"`
	// Base is the old layer against which a delta was tried. Builder describes how the new layer was
	// compressed.
	Base    string `json:"base"`
	Builder string `json:"builder"`
	// DeltaBytes is the size of the delta, even if it is too large to be sent. It includes RecipeBytes, the
	// size of the data that a site needs to reproduce the compression of the layer.
	DeltaBytes     int64   `json:"deltaBytes"`
	RecipeBytes    int64   `json:"recipeBytes"`
	RebuildSeconds float64 `json:"rebuildSeconds"`
}

// These are the values of SavingsLayer.Reason.
const (
	// NoDeltaUnchanged means that the old image has the same layer.
	NoDeltaUnchanged = "unchanged"
	// NoDeltaShared means that an earlier row has the same layer, and that its bytes are counted there.
	NoDeltaShared = "shared"
	// NoDeltaBase means that the old image has no earlier version of the layer.
	NoDeltaBase = "no-earlier-layer"
	// NoDeltaSmall means that the layer is too small for a delta.
	NoDeltaSmall = "too-small"
	// NoDeltaCompression means that the compression of the layer can't be reproduced.
	NoDeltaCompression = "compression"
	// NoDeltaDifferent means that the layer differs too much from the old one.
	NoDeltaDifferent = "too-different"
)

// note returns the text for the column NOTE: how much the delta saves, or why there is no delta.
func (l SavingsLayer) note() string {
	switch l.Reason {
	case "":
		return fmt.Sprintf("delta, factor %.1f", float64(l.Bytes)/float64(max(l.SentBytes, 1)))
	case NoDeltaShared:
		return "counted above"
	case NoDeltaCompression:
		return "compression can't be reproduced"
	}
	return strings.ReplaceAll(l.Reason, "-", " ")
}

// hasLargeRecipe reports whether the data that reproduces the compression is large enough to deserve a note: more than
// a quarter of the delta, and more than a twentieth of the layer.
func (l SavingsLayer) hasLargeRecipe() bool {
	return l.RecipeBytes > max(l.DeltaBytes/4, l.Bytes/20)
}

// Text returns a table for each platform, and the total. The names of builders are long, so the table has only
// numbers such as [1], which footnotes explain.
func (d Savings) Text(s Style) string {
	var b strings.Builder
	var builders, notes []string

	for _, image := range d.Images {
		var rows [][]cell
		for _, layer := range image.Layers {
			name := strings.TrimPrefix(digests.Short(layer.Digest), "sha256:")
			builder := ""
			if layer.Builder != "" {
				if !slices.Contains(builders, layer.Builder) {
					builders = append(builders, layer.Builder)
				}
				builder = fmt.Sprintf("[%d]", slices.Index(builders, layer.Builder)+1)
			}
			if layer.hasLargeRecipe() {
				notes = append(notes, fmt.Sprintf("Layer %s needs %s to reproduce its compression. "+
					"With the default gzip of Docker or BuildKit, it needs almost nothing.", name, Bytes(layer.RecipeBytes)))
			}

			rows = append(rows, []cell{
				plain(name),
				number(Bytes(layer.Bytes)),
				number(Bytes(layer.SentBytes)),
				plain(builder),
				plain(layer.note()),
			})
		}

		if image.Platform != "" {
			b.WriteString(Clean(image.Platform) + "\n")
		}
		b.WriteString(table(s, []string{"LAYER", "SIZE", "SENT", "BUILDER", "NOTE"}, rows) + "\n")
	}

	writeLine := func(format string, args ...any) {
		line := Clean(fmt.Sprintf(format, args...))
		b.WriteString(Fit(line+"\n", textWidth))
	}
	for i, builder := range builders {
		writeLine("[%d] %s", i+1, builder)
	}
	for _, note := range notes {
		writeLine("%s", note)
	}
	if len(d.NewPlatforms) > 0 {
		writeLine("Not counted, because the old image lacks them: %s.", strings.Join(d.NewPlatforms, ", "))
	}

	if len(builders)+len(d.NewPlatforms) > 0 {
		b.WriteString("\n")
	}

	switch {
	case d.ChangedBytes == 0:
		writeLine("No layer has changed.")
	case d.SentBytes == d.ChangedBytes:
		writeLine("The update sends %s. No layer has a delta.", Bytes(d.SentBytes))
	default:
		writeLine("The update sends %s instead of %s, which is a factor of %.1f.",
			Bytes(d.SentBytes), Bytes(d.ChangedBytes), d.Factor)
		writeLine("A site needs about %.1f seconds of one core to rebuild the layers.", max(d.RebuildSeconds, 0.1))
	}
	return b.String()
}
