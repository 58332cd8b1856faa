package view

import (
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Pin is one line of `publish -f`: the result of pinning one image. A pin is an image that is published by its
// digest, without a tag.
type Pin struct {
	SchemaVersion int `json:"schemaVersion"`
	// ImageID is the image as the user named it, in the form HOST/REPOSITORY@DIGEST.
	ImageID string `json:"imageID"`
	// Outcome is pinned, extended, unchanged, skipped or failed.
	Outcome     string     `json:"outcome"`
	Ref         string     `json:"ref,omitempty"`
	Revision    uint64     `json:"revision,omitempty"`
	PinnedUntil *time.Time `json:"pinnedUntil,omitempty"`
	Message     string     `json:"message,omitempty"`
}

// PinOf converts the response for one image ID.
func PinOf(resp *adminv1.PublishResponse) Pin {
	return Pin{
		SchemaVersion: SchemaVersion,
		ImageID:       resp.GetImageId(),
		Outcome:       resp.GetOutcome(),
		Ref:           resp.GetRef(),
		Revision:      resp.GetRevision(),
		PinnedUntil:   timeOrNil(resp.GetPinnedUntil()),
		Message:       resp.GetMessage(),
	}
}

// Text returns one line with the outcome, the image and the end of the pin.
func (p Pin) Text(Style) string {
	name := p.Ref
	if name == "" {
		name = p.ImageID
	}

	line := pad(Clean(p.Outcome), 9) + "  " + Clean(name) + pinnedUntilText(p.PinnedUntil)
	if p.Message != "" {
		line += "  (" + Clean(p.Message) + ")"
	}
	return line + "\n"
}

// pinnedUntilText returns the part of a line that gives the end of a pin. It returns "" if t is nil.
func pinnedUntilText(t *time.Time) string {
	if t == nil {
		return ""
	}
	return "  until " + timeText(t)
}
