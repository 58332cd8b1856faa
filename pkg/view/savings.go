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

// shortName returns the beginning of the layer's digest, without the algorithm.
func (l SavingsLayer) shortName() string {
	return strings.TrimPrefix(digests.Short(l.Digest), "sha256:")
}

// Text returns a table for each platform, the footnotes, and the total.
func (d Savings) Text(s Style) string {
	var b strings.Builder

	// The names of builders are long, so the tables have only numbers such as [1], which footnotes explain.
	builders := d.builders()
	for _, image := range d.Images {
		b.WriteString(image.text(s, builders) + "\n")
	}

	b.WriteString(d.footnotesText(builders))
	if len(builders) > 0 || len(d.NewPlatforms) > 0 {
		b.WriteString("\n")
	}
	return b.String() + d.totalText()
}

// builders returns each builder of the layers once, in the order of their first appearance.
func (d Savings) builders() (builders []string) {
	for _, image := range d.Images {
		for _, layer := range image.Layers {
			if layer.Builder != "" && !slices.Contains(builders, layer.Builder) {
				builders = append(builders, layer.Builder)
			}
		}
	}
	return builders
}

// text returns the platform and a table of the layers. The table names a builder by its position in builders.
func (image SavingsImage) text(s Style, builders []string) string {
	var rows [][]cell
	for _, layer := range image.Layers {
		footnoteMark := ""
		if layer.Builder != "" {
			footnoteMark = fmt.Sprintf("[%d]", slices.Index(builders, layer.Builder)+1)
		}
		rows = append(rows, []cell{
			plain(layer.shortName()),
			number(Bytes(layer.Bytes)),
			number(Bytes(layer.SentBytes)),
			plain(footnoteMark),
			plain(layer.note()),
		})
	}

	heading := ""
	if image.Platform != "" {
		heading = Clean(image.Platform) + "\n"
	}
	return heading + table(s, []string{"LAYER", "SIZE", "SENT", "BUILDER", "NOTE"}, rows)
}

// footnotesText names the builders, the layers with a large recipe, and the platforms that were not compared.
func (d Savings) footnotesText(builders []string) string {
	text := ""
	for i, builder := range builders {
		text += fittedLinef("[%d] %s", i+1, builder)
	}

	for _, image := range d.Images {
		for _, layer := range image.Layers {
			if layer.hasLargeRecipe() {
				text += fittedLinef("Layer %s needs %s to reproduce its compression. "+
					"With the default gzip of Docker or BuildKit, it needs almost nothing.",
					layer.shortName(), Bytes(layer.RecipeBytes))
			}
		}
	}

	if len(d.NewPlatforms) > 0 {
		text += fittedLinef("Not counted, because the old image lacks them: %s.", strings.Join(d.NewPlatforms, ", "))
	}
	return text
}

// totalText sums up what the update sends, and what the deltas cost a site.
func (d Savings) totalText() string {
	if d.ChangedBytes == 0 {
		return fittedLinef("No layer has changed.")
	}
	if d.SentBytes == d.ChangedBytes {
		return fittedLinef("The update sends %s. No layer has a delta.", Bytes(d.SentBytes))
	}

	saving := fittedLinef("The update sends %s instead of %s, which is a factor of %.1f.",
		Bytes(d.SentBytes), Bytes(d.ChangedBytes), d.Factor)
	seconds := max(d.RebuildSeconds, 0.1) // Less could be printed as 0.0.
	return saving + fittedLinef("A site needs about %.1f seconds of one core to rebuild the layers.", seconds)
}

// fittedLinef formats a line, makes it safe to print, and breaks it at textWidth.
func fittedLinef(format string, args ...any) string {
	line := Clean(fmt.Sprintf(format, args...))
	return Fit(line+"\n", textWidth)
}
