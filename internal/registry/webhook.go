package registry

import (
	"cmp"
	"encoding/json"
	"fmt"
	"time"
)

// These are the limits for a webhook, which is the request with which a registry reports changes.
const (
	// MaxHookBytes is the maximum size of a webhook's body.
	MaxHookBytes = 4 << 20
	// maxHookItems is the maximum number of events in one webhook.
	maxHookItems = 10_000
	// maxActorBytes is the length to which Event.Actor is shortened.
	maxActorBytes = 128
)

// ErrEvent means that a webhook contains an event with an invalid repository, tag or digest. The events that
// are returned with this error are valid. It wraps ErrInvalid.
var ErrEvent = fmt.Errorf("%w event", ErrInvalid)

// These are the values of Event.Action.
const (
	ActionPush   = "push"
	ActionDelete = "delete"
)

// Event is a change reported by a webhook. It is only a hint, since webhooks may be late, repeated, out of
// order, or lost.
type Event struct {
	// Action is ActionPush or ActionDelete.
	Action string
	// Repository is the repository that has changed.
	Repository string
	// Tag is the tag that has changed. It is empty for a change by digest.
	Tag string
	// Digest is the digest of the manifest. It may be empty if Tag is set.
	Digest string
	// Actor is the user who made the change, if the registry reports it. It is not verified.
	Actor string
	// UserAgent identifies the client that made the change, if the registry reports it.
	UserAgent string
	// Time is when the change happened, by the registry's clock. It may be zero.
	Time time.Time
}

// harborData is the part of Harbor's webhook that names the repository and the changed artifacts.
type harborData struct {
	Resources []struct {
		Digest string `json:"digest"`
		Tag    string `json:"tag"`
	} `json:"resources"`
	Repository struct {
		FullName  string `json:"repo_full_name"`
		Namespace string `json:"namespace"`
		Name      string `json:"name"`
	} `json:"repository"`
}

// harborHook is the JSON body of Harbor's webhook. It combines the fields of both formats that Harbor can
// send.
type harborHook struct {
	Type     string `json:"type"`
	Operator string `json:"operator"`

	// These fields belong to the format "Default".
	OccurAt   int64      `json:"occur_at"`
	EventData harborData `json:"event_data"`

	// These fields belong to the format "CloudEvents".
	SpecVersion string     `json:"specversion"`
	Time        string     `json:"time"`
	Data        harborData `json:"data"`
}

// ParseHarbor parses a webhook of Harbor, in its Default or its CloudEvents format. It skips events that
// change nothing, such as pulls, scans and replications. If some events have an invalid name, it returns the
// valid events together with an ErrEvent.
func ParseHarbor(body []byte) ([]Event, error) {
	if len(body) > MaxHookBytes {
		return nil, fmt.Errorf("webhook of %d bytes exceeds %d: %w", len(body), MaxHookBytes, ErrInvalid)
	}

	var hook harborHook
	if err := json.Unmarshal(body, &hook); err != nil {
		return nil, fmt.Errorf("webhook is not valid JSON (%v): %w", err, ErrInvalid)
	}
	if hook.Type == "" {
		return nil, fmt.Errorf("webhook has no type: %w", ErrInvalid)
	}

	var action string
	switch hook.Type {
	case "PUSH_ARTIFACT", "harbor.artifact.pushed":
		action = ActionPush
	case "DELETE_ARTIFACT", "harbor.artifact.deleted":
		action = ActionDelete
	default:
		return nil, nil // the event changes nothing
	}

	data, when := hook.dataAndTime()
	return data.events(action, actorName(hook.Operator), when.UTC())
}

// dataAndTime returns the data and the time of the webhook, from the fields of its format. The time is zero if
// it is missing or invalid.
func (h *harborHook) dataAndTime() (harborData, time.Time) {
	if isCloudEvents := h.SpecVersion != ""; isCloudEvents {
		when, _ := time.Parse(time.RFC3339, h.Time)
		return h.Data, when
	}
	if h.OccurAt > 0 {
		return h.EventData, time.Unix(h.OccurAt, 0)
	}
	return h.EventData, time.Time{}
}

// events returns an event for each valid resource, and the error of the first invalid resource.
func (d *harborData) events(action, actor string, when time.Time) ([]Event, error) {
	repo := d.Repository.FullName
	if repo == "" {
		repo = d.Repository.Namespace + "/" + d.Repository.Name
	}
	if len(d.Resources) > maxHookItems {
		return nil, fmt.Errorf("webhook with %d resources exceeds %d: %w", len(d.Resources), maxHookItems,
			ErrInvalid)
	}

	events := make([]Event, 0, len(d.Resources))
	var firstErr error
	for _, resource := range d.Resources {
		event := Event{
			Action:     action,
			Repository: repo,
			Tag:        resource.Tag,
			Digest:     resource.Digest,
			Actor:      actor,
			Time:       when,
		}

		// For a push by digest, Harbor reports the digest as the tag.
		if ValidDigest(event.Tag) {
			if event.Digest == "" {
				event.Digest = event.Tag
			}
			event.Tag = ""
		}

		if err := event.cleanAndCheck(); err != nil {
			firstErr = cmp.Or(firstErr, err)
			continue
		}
		events = append(events, event)
	}
	return events, firstErr
}

// cleanAndCheck returns ErrEvent unless the event names a valid repository, and a valid tag or SHA-256 digest. A tag
// is enough to find the change, so an unusable digest beside it is removed and is no error.
func (e *Event) cleanAndCheck() error {
	hasTag := e.Tag != ""
	if hasTag && !ValidDigest(e.Digest) {
		e.Digest = ""
	}

	if !ValidRepository(e.Repository) {
		return fmt.Errorf("webhook names repository %q: %w", clean(e.Repository), ErrEvent)
	}
	if hasTag {
		if !ValidTag(e.Tag) {
			return fmt.Errorf("webhook names tag %q: %w", clean(e.Tag), ErrEvent)
		}
		return nil
	}

	if e.Digest == "" {
		return fmt.Errorf("webhook about %s names neither tag nor digest: %w", e.Repository, ErrEvent)
	}
	if !ValidDigest(e.Digest) {
		return fmt.Errorf("webhook names digest %q: %w", clean(e.Digest), ErrEvent)
	}
	return nil
}

// actorName shortens and cleans a user's name, so that fanout's catalog accepts it.
func actorName(s string) string {
	if len(s) > maxActorBytes {
		s = s[:maxActorBytes]
	}
	return clean(s)
}

// distributionHook is the JSON body of a notification from the distribution registry.
type distributionHook struct {
	Events []struct {
		Timestamp string `json:"timestamp"`
		Action    string `json:"action"`
		Target    struct {
			MediaType  string `json:"mediaType"`
			Digest     string `json:"digest"`
			Repository string `json:"repository"`
			Tag        string `json:"tag"`
		} `json:"target"`
		Request struct {
			UserAgent string `json:"useragent"`
		} `json:"request"`
		Actor struct {
			Name string `json:"name"`
		} `json:"actor"`
	} `json:"events"`
}

// ParseDistribution parses a notification from the distribution registry. It skips pulls, mounts, and pushes
// of blobs. A deletion by digest may concern a blob, because the registry reports that in the same way as for
// a manifest. If some events have an invalid name, such as a digest other than SHA-256, it returns the valid
// events together with an ErrEvent.
func ParseDistribution(body []byte) ([]Event, error) {
	if len(body) > MaxHookBytes {
		return nil, fmt.Errorf("notification of %d bytes exceeds %d: %w", len(body), MaxHookBytes, ErrInvalid)
	}

	var hook distributionHook
	if err := json.Unmarshal(body, &hook); err != nil {
		return nil, fmt.Errorf("notification is not valid JSON (%v): %w", err, ErrInvalid)
	}
	if len(hook.Events) > maxHookItems {
		return nil, fmt.Errorf("notification with %d events exceeds %d: %w", len(hook.Events), maxHookItems,
			ErrInvalid)
	}

	var (
		events   []Event
		firstErr error
	)
	for _, notification := range hook.Events {
		// The registry names these two actions as Event.Action does.
		isManifestPush := notification.Action == ActionPush && isManifestType(notification.Target.MediaType)
		isDeletion := notification.Action == ActionDelete
		if !isManifestPush && !isDeletion {
			continue
		}

		event := Event{
			Action:     notification.Action,
			Repository: notification.Target.Repository,
			Tag:        notification.Target.Tag,
			Digest:     notification.Target.Digest,
			Actor:      actorName(notification.Actor.Name),
			UserAgent:  clean(notification.Request.UserAgent),
		}
		if when, err := time.Parse(time.RFC3339, notification.Timestamp); err == nil {
			event.Time = when.UTC()
		}

		if err := event.cleanAndCheck(); err != nil {
			firstErr = cmp.Or(firstErr, err)
			continue
		}
		events = append(events, event)
	}
	return events, firstErr
}

// isManifestType reports whether mediaType is one of the supported media types of manifests.
func isManifestType(mediaType string) bool {
	switch mediaType {
	case MediaTypeOCIManifest, MediaTypeOCIIndex, MediaTypeOCIArtifact, MediaTypeDockerManifest,
		MediaTypeDockerList:
		return true
	}
	return false
}
