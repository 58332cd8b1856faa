package catalog

import (
	"errors"
	"fmt"
)

// These errors are the reasons for which the machine refuses a change or a snapshot. A refused change modifies
// nothing but the clock.
var (
	// ErrStale means that the revision in the change is not the next one, because others have proposed
	// changes, too. The proposer should read the state and try again. For an import, it means that the parent
	// has a later epoch but is behind this group. A change that belongs to a restore gets it if that restore
	// is not in progress.
	ErrStale = errors.New("stale revision")
	// ErrConflict means that the record, or the settings, have changed since the proposer read them.
	ErrConflict = errors.New("record changed meanwhile")
	// ErrUnchanged means that the change would have no effect. Such a change uses no revision.
	ErrUnchanged = errors.New("nothing would change")
	// ErrNoEpoch means that no catalog has been founded or imported here yet, or that a resync or a restore
	// has not completed it.
	ErrNoEpoch = errors.New("no catalog yet")
	// ErrFounded means that this group is headquarters already. It can't be founded again, and imports
	// nothing.
	ErrFounded = errors.New("catalog was founded here")
	// ErrForeign means that the imported catalog does not continue the history of this one.
	ErrForeign = errors.New("foreign epoch")
	// ErrResync means that only a resync can follow, because a resync is unfinished or the scope has changed.
	ErrResync = errors.New("resync needed")
	// ErrNotHeadquarters means that only headquarters can apply the change, and this group follows a parent.
	ErrNotHeadquarters = errors.New("not headquarters")
	// ErrHeld means that a deletion is not propagated, for example because it is too recent, or waits for an
	// operator's approval. A push gets it if its repository may have lost its policy in a restore.
	ErrHeld = errors.New("held")

	// ErrToken means that a site can't join with this token.
	ErrToken = errors.New("token not accepted")
	// ErrUnderRollout means that a rollout controls the ref. Nothing else may change the ref until the rollout
	// ends.
	ErrUnderRollout = errors.New("under rollout")
	// ErrInvalid means that the change is malformed.
	ErrInvalid = errors.New("invalid change")
	// ErrUnknown means that the command has a kind of change or a feature level that this version doesn't
	// know. If DecodeCommand returns it, the agent must stop, since it must not skip the command. It is also
	// the ordinary refusal of many changes that need a higher feature level than the group has.
	ErrUnknown = errors.New("unknown kind of change")
	// ErrCorrupt means that a snapshot is truncated, modified, or from an unsupported version.
	ErrCorrupt = errors.New("corrupt snapshot")
	// ErrNewer means that a snapshot was written by a newer version. It wraps ErrCorrupt.
	ErrNewer = fmt.Errorf("%w: written by a newer version", ErrCorrupt)
)

// Refusal is the reason why a change was refused. Equal commands on equal machines give equal refusals.
type Refusal struct {
	// Kind is one of the sentinel errors of this package.
	Kind error
	// Message explains what is wrong, with which object, and how to fix it.
	Message string
}

// Error implements error.
func (r *Refusal) Error() string { return r.Kind.Error() + ": " + r.Message }

// Unwrap returns the kind, for errors.Is.
func (r *Refusal) Unwrap() error { return r.Kind }

func refuse(kind error, format string, args ...any) *Refusal {
	return &Refusal{Kind: kind, Message: fmt.Sprintf(format, args...)}
}
