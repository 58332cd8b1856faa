package catalog

import (
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// These constants limit the machine's input. They keep a record smaller than MaxItem, the largest entry of a
// snapshot.
const (
	// These are lengths in bytes.
	maxRepository = 255
	maxTag        = 128
	maxText       = 512
	maxID         = 64

	// These are numbers of elements.
	maxReferrers = 4096
	maxAncestors = 1024
	maxSites     = 1024
	maxLabels    = 256
	maxGroups    = 1 << 16
	maxMembers   = 64
)

const (
	// A digest consists of digestAlgo and digestHexDigits hexadecimal digits. Its length is digestSize.
	digestAlgo      = "sha256:"
	digestHexDigits = 64
	digestSize      = len(digestAlgo) + digestHexDigits

	// holdPrefix begins the tags with which a site protects images from garbage collection.
	holdPrefix = "fanout-hold."
	// fallbackPrefix begins the fallback tag of the OCI distribution specification, which lists the referrers of an
	// image. The signature tags of cosign begin with it, too.
	fallbackPrefix = "sha256-"
)

// quote returns an untrusted string in quotes, for use in a message. It shortens a long string.
func quote(s string) string {
	const maxQuoted = 80
	if len(s) > maxQuoted {
		return strconv.Quote(s[:maxQuoted]) + "…"
	}
	return strconv.Quote(s)
}

// Validate checks a ref against the grammar of the OCI distribution specification.
func (r Ref) Validate() error {
	// Do not return the result directly, since an error that contains a nil *Refusal is not nil.
	if err := r.validate(); err != nil {
		return err
	}
	return nil
}

// validate is like Validate, but returns a *Refusal.
func (r Ref) validate() *Refusal {
	if !validRepository(r.Repository) {
		return refuse(ErrInvalid, "repository %s: write lower-case words parted by . _ __ or -, joined by /, "+
			"at most %d bytes", quote(r.Repository), maxRepository)
	}
	if !validTag(r.Tag) {
		return refuse(ErrInvalid, "%s: tag %s: write letters, digits, _ . and -, not . or - first, at most "+
			"%d bytes", r.Repository, quote(r.Tag), maxTag)
	}
	return nil
}

// validatePublishable refuses the tags that are never published, because each site manages them itself: hold
// tags, and the fallback tags that list referrers.
func validatePublishable(r Ref) *Refusal {
	if strings.HasPrefix(r.Tag, holdPrefix) {
		return refuse(ErrInvalid, "%s: tags %s… hold content and are never published", r, holdPrefix)
	}
	if rest, ok := strings.CutPrefix(r.Tag, fallbackPrefix); ok && isHex(rest, digestHexDigits) {
		return refuse(ErrInvalid, "%s: this tag lists referrers and is never published; publish the image "+
			"that it belongs to", r)
	}
	return nil
}

func validRepository(s string) bool {
	if s == "" || len(s) > maxRepository {
		return false
	}
	for part := range strings.SplitSeq(s, "/") {
		if !validPathComponent(part) {
			return false
		}
	}
	return true
}

// validPathComponent reports whether s consists of words of lower-case letters and digits. The separator
// between two words must be ".", "_", "__", or any number of hyphens.
func validPathComponent(s string) bool {
	if s == "" || !isLowerAlphanumeric(s[0]) || !isLowerAlphanumeric(s[len(s)-1]) {
		return false
	}

	// Check what stands between each letter or digit and the previous one.
	previous := 0
	for i := 1; i < len(s); i++ {
		if !isLowerAlphanumeric(s[i]) {
			continue
		}
		if sep := s[previous+1 : i]; sep != "" && !validSeparator(sep) {
			return false
		}
		previous = i
	}
	return true
}

// validSeparator reports whether sep may stand between two words in the name of a repository.
func validSeparator(sep string) bool {
	onlyHyphens := strings.Trim(sep, "-") == ""
	return sep == "." || sep == "_" || sep == "__" || onlyHyphens
}

func isLowerAlphanumeric(c byte) bool {
	isLower := 'a' <= c && c <= 'z'
	isDigit := '0' <= c && c <= '9'
	return isLower || isDigit
}

// isWordCharacter reports whether r is an ASCII letter, a digit, an underscore or a hyphen.
func isWordCharacter(r rune) bool {
	isLower := 'a' <= r && r <= 'z'
	isUpper := 'A' <= r && r <= 'Z'
	isDigit := '0' <= r && r <= '9'
	return isLower || isUpper || isDigit || r == '_' || r == '-'
}

// isControl reports whether r is an ASCII control character.
func isControl(r rune) bool { return r < ' ' || r == 0x7f }

func validTag(s string) bool {
	if s == "" || len(s) > maxTag || s[0] == '.' || s[0] == '-' {
		return false
	}
	for i := 0; i < len(s); i++ {
		if !isWordCharacter(rune(s[i])) && s[i] != '.' {
			return false
		}
	}
	return true
}

// ValidDigest reports whether s is "sha256:" and 64 lower-case hexadecimal digits.
func ValidDigest(s string) bool {
	return len(s) == digestSize && strings.HasPrefix(s, digestAlgo) && isHex(s[len(digestAlgo):], digestHexDigits)
}

// isHex reports whether s consists of exactly n lower-case hexadecimal digits.
func isHex(s string, n int) bool {
	if len(s) != n {
		return false
	}
	for i := 0; i < n; i++ {
		if !isHexDigit(s[i]) {
			return false
		}
	}
	return true
}

// validateDescriptor checks a descriptor, which must not be nil. Here and in the other functions of this file,
// where names the checked object in the message of the refusal.
func validateDescriptor(where string, d *catalogv1.Descriptor) *Refusal {
	switch {
	case d == nil:
		return refuse(ErrInvalid, "%s: no descriptor", where)
	case !ValidDigest(d.Digest):
		return refuse(ErrInvalid, "%s: digest %s: want sha256: and 64 hexadecimal digits", where,
			quote(d.Digest))
	case d.Size < 0:
		return refuse(ErrInvalid, "%s: %s has size %d", where, d.Digest, d.Size)
	}
	return validateText(d.MediaType, d.ArtifactType)
}

// validateText checks that each text has at most maxText bytes, and no control characters.
func validateText(texts ...string) *Refusal {
	for _, text := range texts {
		if len(text) > maxText {
			return refuse(ErrInvalid, "%s has %d bytes, at most %d are kept", quote(text), len(text), maxText)
		}
		if strings.ContainsFunc(text, isControl) {
			return refuse(ErrInvalid, "%s has control characters", quote(text))
		}
	}
	return nil
}

// validateTime checks that a timestamp is in the valid range. A nil timestamp is valid.
func validateTime(where string, t *timestamppb.Timestamp) *Refusal {
	if t != nil && !t.IsValid() {
		return refuse(ErrInvalid, "%s: time %d s %d ns does not exist", where, t.Seconds, t.Nanos)
	}
	return nil
}

// validateID checks the ID of an epoch, a resync, a restore or a rollout. what names the kind of ID in the
// message of the refusal.
func validateID(what, id string) *Refusal {
	isForbidden := func(r rune) bool { return !isWordCharacter(r) }
	if id == "" || len(id) > maxID || strings.ContainsFunc(id, isForbidden) {
		return refuse(ErrInvalid, "%s %s: write 1 to %d letters, digits, - and _", what, quote(id), maxID)
	}
	return nil
}

func validateEpoch(id string) *Refusal { return validateID("epoch", id) }

// validatePublish checks the fields of a publish, except for its ref.
func validatePublish(publish *catalogv1.Publish, actor string) *Refusal {
	where := quote(publish.GetRepository() + ":" + publish.GetTag())
	if err := validateDescriptor(where, publish.GetTarget()); err != nil {
		return err
	}

	if len(publish.Referrers) > maxReferrers {
		return refuse(ErrInvalid, "%s: %d referrers, at most %d", where, len(publish.Referrers), maxReferrers)
	}
	for _, d := range publish.Referrers {
		if err := validateDescriptor(where, d); err != nil {
			return err
		}
	}

	// Settles lists the digests that lose a conflict against this publish.
	if len(publish.Settles) > maxHistory {
		return refuse(ErrInvalid, "%s: %d digests that lost, at most %d", where, len(publish.Settles), maxHistory)
	}
	for i, d := range publish.Settles {
		if !ValidDigest(d) || slices.Contains(publish.Settles[:i], d) {
			return refuse(ErrInvalid, "%s: %s as a digest that lost", where, quote(d))
		}
	}

	if err := validateTime(where, publish.PushedAt); err != nil {
		return err
	}
	if err := validateTime(where, publish.OrderedAt); err != nil {
		return err
	}
	if publish.Group != "" {
		if err := validateGroupPath(publish.Group); err != nil {
			return err
		}
	}
	return validateText(actor, publish.Origin, publish.Traceparent)
}

// validateRecord checks a record that comes from a parent, a snapshot or a saved catalog.
func validateRecord(rec *catalogv1.Record) *Refusal {
	ref := RefOf(rec)
	if err := ref.validate(); err != nil {
		return err
	}

	where := ref.String()
	switch {
	case rec.Revision == 0:
		return refuse(ErrInvalid, "%s: no revision", where)
	case len(rec.Sum) != sumSize:
		return refuse(ErrInvalid, "%s: a sum of %d bytes, want %d", where, len(rec.Sum), sumSize)
	case len(rec.History) > maxHistory:
		return refuse(ErrInvalid, "%s: %d earlier digests, at most %d", where, len(rec.History), maxHistory)
	case countReferrers(rec) > maxReferrers:
		return refuse(ErrInvalid, "%s: %d referrers, at most %d", where, countReferrers(rec), maxReferrers)
	}

	if err := validateDescriptor(where, rec.Target); err != nil {
		return err
	}
	if err := validateReferrers(where, rec.Referrers); err != nil {
		return err
	}
	if err := validateReleases(where, rec); err != nil {
		return err
	}

	for _, d := range rec.History {
		if !ValidDigest(d) {
			return refuse(ErrInvalid, "%s: earlier digest %s", where, quote(d))
		}
	}
	for _, t := range []*timestamppb.Timestamp{rec.PublishedAt, rec.PushedAt} {
		if err := validateTime(where, t); err != nil {
			return err
		}
	}

	if err := validateLifecycle(where, rec.Lifecycle); err != nil {
		return err
	}
	return validateText(rec.PublishedBy, rec.Origin, rec.Traceparent, rec.RemovalTraceparent)
}

// validatePosition checks a position, which describes how much of the catalog a group has. Its Sum is a hash
// over all changes up to its revision, and its Scope is a hash of the repositories that the group receives.
func validatePosition(p *catalogv1.Position) *Refusal {
	if err := validateEpoch(p.GetEpoch()); err != nil {
		return err
	}
	if len(p.GetSum()) != sumSize {
		return refuse(ErrInvalid, "epoch %s revision %d: a sum of %d bytes, want %d", p.Epoch, p.Revision,
			len(p.GetSum()), sumSize)
	}
	return validateText(p.GetScope())
}

func validateAncestors(ancestors []*catalogv1.Ancestor) *Refusal {
	if len(ancestors) > maxAncestors {
		return refuse(ErrInvalid, "%d ancestors, at most %d", len(ancestors), maxAncestors)
	}
	for _, a := range ancestors {
		if err := validatePosition(a.GetPosition()); err != nil {
			return err
		}
	}
	return nil
}

// validateImport checks the form of an import, a batch of records from the parent. It does not compare the
// import with the machine's state.
func validateImport(im *catalogv1.Import) *Refusal {
	if im.GetPosition() == nil {
		return refuse(ErrInvalid, "an import without a position")
	}
	if err := validatePosition(im.Position); err != nil {
		return err
	}
	if err := validateAncestors(im.Ancestors); err != nil {
		return err
	}

	// An import may be a part of a resync, in which the parent sends all records that the group lacks.
	if im.Resync != "" {
		if err := validateID("resync", im.Resync); err != nil {
			return err
		}
	} else if im.End {
		return refuse(ErrInvalid, "the end of a resync without its ID")
	}
	if im.Position.Scope == "" {
		return refuse(ErrInvalid, "a position without the hash of its scope")
	}

	last := uint64(0)
	for _, rec := range im.Records {
		if err := validateRecord(rec); err != nil {
			return err
		}
		if rec.Revision <= last {
			return refuse(ErrInvalid, "%s: revision %d after %d: records come in revision order", RefOf(rec),
				rec.Revision, last)
		}
		last = rec.Revision
	}
	if last > im.Position.Revision {
		return refuse(ErrInvalid, "a record at revision %d, beyond the position's %d", last,
			im.Position.Revision)
	}
	return nil
}
