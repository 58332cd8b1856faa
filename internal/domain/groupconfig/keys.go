package groupconfig

import (
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// Key is a key of a Group document that has a single value, and that no configuration can override. The
// parser, the writer and the "describe" command all read the table Keys. So a new key needs only a field in
// GroupConfig, an entry in Keys, and a line in the schema.
type Key struct {
	// Name is the JSON name of the key's field in GroupConfig, which is an optional bool or a duration.
	Name string
	// Tier is the smallest depth in the tree at which the key applies. hq has the depth 0, and hq/gd the depth
	// 1.
	Tier int
}

var (
	fallback   = Key{Name: "fallback", Tier: 2} // it needs a group above the parent
	maxOffline = Key{Name: "maxOffline", Tier: 1}
	onDemand   = Key{Name: "onDemand", Tier: 1}

	// Keys lists all values of type Key.
	Keys = []Key{fallback, maxOffline, onDemand}
)

// Field returns the key's field in GroupConfig.
func (k Key) Field() protoreflect.FieldDescriptor {
	return (*catalogv1.GroupConfig)(nil).ProtoReflect().Descriptor().Fields().ByJSONName(k.Name)
}

// ValueIn returns the key's value in a document as people write it: a bool, or a duration as a string. It
// returns nil if the document does not set the key.
func (k Key) ValueIn(c *catalogv1.GroupConfig) any {
	m := c.ProtoReflect()
	field := k.Field()
	switch {
	case !m.Has(field):
		return nil
	case field.Kind() == protoreflect.BoolKind:
		return m.Get(field).Bool()
	}
	return m.Get(field).Message().Interface().(*durationpb.Duration).AsDuration().String()
}

// DecidingDocument returns the first document that sets the key for a group. It returns nil if there is none,
// or if the group's depth is less than the key's Tier. The getters of a nil document return zero values.
func (k Key) DecidingDocument(documents *catalogv1.GroupConfigs, group string) *catalogv1.GroupConfig {
	if depth := strings.Count(group, "/"); depth < k.Tier {
		return nil
	}

	field := k.Field()
	for _, c := range documents.GetConfigs() {
		if c.ProtoReflect().Has(field) && catalog.MatchPatterns(c.GetGroups(), nil /* exclude */, group) {
			return c
		}
	}
	return nil
}

// FetchesOnDemand reports whether a group fetches images on demand.
func FetchesOnDemand(documents *catalogv1.GroupConfigs, group string) bool {
	return onDemand.DecidingDocument(documents, group).GetOnDemand()
}

// AllowsFallback reports whether a group may connect to the group above its parent while the parent is down.
func AllowsFallback(documents *catalogv1.GroupConfigs, group string) bool {
	return fallback.DecidingDocument(documents, group).GetFallback()
}

// MaxOffline returns how long a group may be offline before that is a problem. It returns 0 if no document
// sets that for the group.
func MaxOffline(documents *catalogv1.GroupConfigs, group string) time.Duration {
	return maxOffline.DecidingDocument(documents, group).GetMaxOffline().AsDuration()
}
