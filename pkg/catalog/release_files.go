package catalog

import (
	"slices"
	"strings"
	"unicode/utf8"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A release file describes a release by its name, its version and its images. Applying it starts a rollout.
//
// Headquarters remembers the release files that were applied for longer than it keeps their rollouts. A
// pipeline may apply every file that it finds, so a file that the catalog had forgotten would bring an old
// release back.

const (
	// maxNotes is the maximum size of the notes of a release, in bytes.
	maxNotes = 8 << 10
	// maxReleased is the maximum number of release files that are remembered.
	maxReleased = 1024
)

// validateReleaseFile checks the description of the release file from which a rollout was started. A nil
// description is valid.
func validateReleaseFile(f *catalogv1.ReleaseFile) *Refusal {
	switch {
	case f == nil:
		return nil
	case f.Name == "" || f.Version == "" || !isHex(f.Sha256, digestHexDigits):
		return refuse(ErrInvalid, "release %s %s without a name, a version or a sum", quote(f.Name), quote(f.Version))
	case len(f.Notes) > maxNotes || !utf8.ValidString(f.Notes) || strings.ContainsFunc(f.Notes, isForbiddenInNotes):
		return refuse(ErrInvalid, "release %s: notes of %d bytes, or with control characters; at most %d are kept",
			quote(f.Name), len(f.Notes), maxNotes)
	}
	return validateText(f.Name, f.Version)
}

// isForbiddenInNotes reports whether r is a control character other than a newline or a tab.
func isForbiddenInNotes(r rune) bool { return isControl(r) && r != '\n' && r != '\t' }

// rememberReleaseFile stores the release file from which a rollout was started, with the rollout's current
// phase. It does nothing if the rollout has no release file. If there are too many files, the oldest is
// forgotten.
func (m *Machine) rememberReleaseFile(rollout *catalogv1.Rollout) {
	if rollout.Release == nil {
		return
	}
	i := slices.IndexFunc(m.released, func(x *catalogv1.Released) bool { return x.Rollout == rollout.Id })
	if i >= 0 && m.released[i].Phase == rollout.Phase {
		return
	}

	entry := &catalogv1.Released{
		Rollout: rollout.Id,
		Phase:   rollout.Phase,
		At:      rollout.Started,
		Release: &catalogv1.ReleaseFile{
			Name:    rollout.Release.Name,
			Version: rollout.Release.Version,
			Sha256:  rollout.Release.Sha256,
		},
	}

	list := slices.Clone(m.released) // Snapshots share the old list.
	if i >= 0 {
		list[i] = entry
	} else {
		list = append(list, entry)
	}
	m.released = list[max(len(list)-maxReleased, 0):]
}

// validateReleased checks the remembered release files of a snapshot or a saved catalog.
func validateReleased(list []*catalogv1.Released) *Refusal {
	if len(list) > maxReleased {
		return refuse(ErrInvalid, "%d releases, at most %d are remembered", len(list), maxReleased)
	}

	for _, entry := range list {
		if entry.GetRelease() == nil || !slices.Contains(rolloutPhases, entry.Phase) {
			return refuse(ErrInvalid, "a release without its file, in phase %s", quote(entry.GetPhase()))
		}
		if err := validateReleaseFile(entry.Release); err != nil {
			return err
		}
		if err := validateID("rollout", entry.Rollout); err != nil {
			return err
		}
		if err := validateTime("release", entry.At); err != nil {
			return err
		}
	}
	return nil
}

// Released returns the applied release files that have the given name, oldest first. The catalog may no longer
// have their rollouts.
func (s *Snapshot) Released(name string) (out []*catalogv1.Released) {
	for _, entry := range s.released {
		if entry.GetRelease().GetName() == name {
			out = append(out, entry)
		}
	}
	return out
}

// AllReleased returns all applied release files that the catalog remembers, oldest first.
func (s *Snapshot) AllReleased() []*catalogv1.Released { return s.released }
