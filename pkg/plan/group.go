package plan

import (
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/names/tagfilter"
)

// maxDisplayName is the largest number of characters in a display name.
const maxDisplayName = 64

// ParseGroup reads a document of the kind Group, which has the settings of some groups. name is the name of
// the file in errors, which have the same form as the errors of Parse.
func ParseGroup(name string, data []byte) (*catalogv1.GroupConfig, error) {
	src := &source{name: name}
	c := &catalogv1.GroupConfig{}
	doc, ok := src.document(data, "write the settings of some groups", "give each document to fanoutctl apply")
	if ok {
		var spec value
		if c.Name, spec, ok = doc.header("Group"); ok {
			readGroup(c, spec)
		}
	}

	if err := src.err(); err != nil {
		return nil, err
	}
	return c, nil
}

// readGroup reads the spec of a Group document into c.
func readGroup(c *catalogv1.GroupConfig, spec value) {
	keys := []string{"groups", "displayName", "labels", "subscribe", "drift", "pull"}
	for _, key := range groupconfig.Keys {
		keys = append(keys, key.Name)
	}
	o, ok := spec.object(keys...)
	if !ok {
		return
	}

	c.Groups = o.patterns("groups", "write paths or patterns such as [hq/guangdong, 'hq/*/*']", requiredKey)
	if v, found := o.get("displayName"); found {
		c.DisplayName = readDisplayName(v, c.Groups)
	}
	if v, found := o.get("pull"); found {
		c.Pull = readPull(v)
	}

	// groupconfig.Keys is the table of the simple settings. Each entry names a key, and the field of c that the
	// key sets.
	for _, key := range groupconfig.Keys {
		if v, found := o.get(key.Name); found {
			c.ProtoReflect().Set(key.Field(), v.fieldValue(key.Field()))
		}
	}

	c.Values = readGroupValues(o)
}

// readDisplayName reads the name under which a group is displayed. groups are the paths and patterns to which
// the document applies.
func readDisplayName(v value, groups []string) string {
	name, _ := v.text()
	isLong := utf8.RuneCountInString(name) > maxDisplayName
	switch {
	case len(groups) > 1 || slices.ContainsFunc(groups, isPattern):
		v.fail("is for a single group; write one path in groups, and a document for each name")
	case isLong || strings.ContainsFunc(name, unicode.IsControl):
		v.fail("is not a short name; write one line of at most %d characters", maxDisplayName)
	}
	return name
}

// readGroupValues reads the keys labels, subscribe and drift of a spec. It returns nil if they set nothing.
func readGroupValues(spec object) *catalogv1.GroupValues {
	values := &catalogv1.GroupValues{}
	if v, found := spec.get("labels"); found {
		values.Labels = v.labels()
	}
	if v, found := spec.get("subscribe"); found {
		readSubscribe(values, v)
	}
	if v, found := spec.get("drift"); found {
		readDrift(values, v)
	}

	if proto.Size(values) == 0 {
		return nil
	}
	return values
}

// readDrift reads how a site reacts if somebody changes or deletes a tag in its registry.
func readDrift(to *catalogv1.GroupValues, drift value) {
	o, _ := drift.object("changed", "deleted")
	reactions := []string{"repair", "report", "accept"}
	if v, found := o.get("changed"); found {
		to.DriftChanged = v.oneOf(reactions...)
	}
	if v, found := o.get("deleted"); found {
		to.DriftDeleted = v.oneOf(reactions...)
	}
}

// maxGroupDuration is the longest duration in a Group document.
const maxGroupDuration = 365 * 24 * time.Hour

// fieldValue reads the value for a field of GroupConfig, which is a boolean or a duration.
func (v value) fieldValue(field protoreflect.FieldDescriptor) protoreflect.Value {
	if field.Kind() == protoreflect.BoolKind {
		return protoreflect.ValueOfBool(v.boolean())
	}
	d := v.duration(0, maxGroupDuration)
	return protoreflect.ValueOfMessage(durationpb.New(d).ProtoReflect())
}

// readPull reads the key pull, which has the rules about who may pull from the sites of a group. It returns
// nil if they set nothing.
func readPull(pull value) *catalogv1.PullRules {
	o, _ := pull.object("private", "login")
	rules := &catalogv1.PullRules{Login: o.patternsOrEmptyList("login", "write patterns such as ['payroll/**']")}
	if v, found := o.get("private"); found {
		rules.Private = v.oneOf("login", "report", "open")
	}
	if proto.Size(rules) == 0 {
		return nil
	}
	return rules
}

// patternsOrEmptyList reads the patterns under a key, and also accepts an empty list. An empty list is a
// setting like any other, so the result is nil only if the key is absent. fix is the advice that ends the
// errors.
func (o object) patternsOrEmptyList(key, fix string) *catalogv1.Patterns {
	v, found := o.get(key)
	switch {
	case !found:
		return nil
	case v.node.Kind == yaml.SequenceNode && len(v.node.Content) == 0:
		return &catalogv1.Patterns{}
	}
	return &catalogv1.Patterns{Patterns: o.patterns(key, fix, optionalKey)}
}

// readSubscribe reads the subscription of a group, which selects the repositories and tags that the group
// gets.
func readSubscribe(to *catalogv1.GroupValues, subscribe value) {
	o, _ := subscribe.object("repositories", "exclude", "keep", "tags", "platforms")
	const fix = "write patterns such as ['shop/**']"
	if o.has("repositories") {
		to.Repositories = &catalogv1.Patterns{Patterns: o.patterns("repositories", fix, optionalKey)}
	}
	to.Exclude = o.patternsOrEmptyList("exclude", fix)

	if v, found := o.get("keep"); found {
		to.Keep = proto.Uint32(v.imageCount())
	}

	if v, found := o.get("tags"); found {
		to.Tags = v.tagFilter()
	}
	// The key platforms is listed above only so that it gets a better error than an unknown key.
	if v, found := o.get("platforms"); found {
		v.fail("belongs to a site, not to its group; set it in the configuration of each site")
	}
}

// imageCount reads a number of images, in decimal digits without leading zeros.
func (v value) imageCount() uint32 {
	n, err := strconv.ParseUint(v.node.Value, 10, 32)
	isPlainNumber := err == nil && strconv.FormatUint(n, 10) == v.node.Value
	if !isPlainNumber || n > math.MaxInt32 {
		v.fail("%s is not a number of images; write one such as 3, or 0 for all", v.display())
	}
	return uint32(n)
}

// tagFilter reads subscribe.tags, which selects tags for all repositories and, in its rules, for some of them.
func (v value) tagFilter() *catalogv1.TagFilter {
	o, _ := v.object("include", "exclude", "rules")
	f := &catalogv1.TagFilter{Include: o.tags("include"), Exclude: o.tags("exclude")}
	if list, found := o.get("rules"); found {
		const fix = "write rules such as - {repositories: ['shop/**'], include: ['v*']}"
		items, _ := list.list(maxEntries, fix)
		for _, item := range items {
			if rule, ok := item.object("repositories", "include", "exclude"); ok {
				f.Rules = append(f.Rules, &catalogv1.TagRule{
					Repositories: rule.patterns("repositories", fix, requiredKey),
					Include:      rule.tags("include"),
					Exclude:      rule.tags("exclude"),
				})
			}
		}
	}

	if size := proto.Size(f); size > tagfilter.MaxBytes {
		v.fail("has %d bytes, and at most %d fit; write fewer and wider patterns", size, tagfilter.MaxBytes)
	}
	return f
}

// tags reads the tag patterns and version ranges under a key, and returns the valid ones.
func (o object) tags(key string) (valid []string) {
	v, found := o.get(key)
	if !found {
		return nil
	}

	for _, item := range v.texts(maxEntries, "write patterns or ranges such as ['v*', '>=2.1']") {
		if err := tagfilter.Check(item.node.Value); err != nil {
			item.fail("%v", err)
		} else {
			valid = append(valid, item.node.Value)
		}
	}

	if err := tagfilter.CheckTogether(valid); err != nil {
		v.fail("%v", err)
	}
	return valid
}
