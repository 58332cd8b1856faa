package config

import (
	"cmp"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/names/grouppath"
)

// maxNotify is the maximum number of targets for notifications. It is high enough for each province to have
// its own target.
const maxNotify = 100

// These constants describe whether the notifications of a format are signed, with the secret in secretFile. A format
// without signatures has a secret in its address instead.
const (
	signatureRequired = iota
	signatureOptional
	signatureUnsupported
)

// notifyFormats maps each format of notifications to its support for signatures.
var notifyFormats = map[string]int{
	"cloudevents": signatureRequired,
	"feishu":      signatureOptional,
	"dingtalk":    signatureOptional,
	"slack":       signatureUnsupported,
	"wecom":       signatureUnsupported,
	"teams":       signatureUnsupported,
}

// validateNotify checks the targets of notifications.
func (c *Config) validateNotify(v *validator) {
	if len(c.Notify) > maxNotify {
		v.fail("notify", "has %d addresses; write at most %d", len(c.Notify), maxNotify)
	}

	seen := map[string]bool{}
	for _, target := range c.Notify {
		if isValid := v.checkNotifyAddress(target); isValid && seen[target.urlOrFile()] {
			v.fail("notify", "%q is listed twice; remove one of them", target.urlOrFile())
		}
		seen[target.urlOrFile()] = true

		c.validateNotifyFilter(v, target)
		v.checkNotifyFormat(target)
	}
}

// urlOrFile identifies a target by the name of the file with its URL, or else by the URL itself.
func (n Notify) urlOrFile() string { return cmp.Or(n.URLFile, n.URL) }

// formatOrDefault returns the format of a target. The default is cloudevents, and all other formats are for chats.
func (n Notify) formatOrDefault() string { return cmp.Or(n.Format, "cloudevents") }

// checkNotifyAddress checks the keys url and urlFile of one target. It does not read the file.
func (v *validator) checkNotifyAddress(n Notify) (isValid bool) {
	if n.URL != "" && n.URLFile != "" {
		v.fail("notify", "has both url and urlFile %s; remove one of them", n.URLFile)
		return false
	}
	if n.URLFile != "" {
		return true
	}

	u, err := url.Parse(n.URL)
	if err != nil || !isHTTPURL(u) {
		v.fail("notify", "%q is not a valid address; write https://HOST[:PORT]/PATH", n.URL)
		return false
	}
	if u.User != nil {
		v.fail("notify", "the address at %s contains a user; remove it, and use secretFile to authenticate", u.Host)
		return false
	}
	return true
}

// checkNotifyFormat checks the format of one target, and that its secretFile fits that format.
func (v *validator) checkNotifyFormat(n Notify) {
	signature, known := notifyFormats[n.formatOrDefault()]
	switch {
	case !known:
		formats := slices.Sorted(maps.Keys(notifyFormats))
		v.fail("notify", "%q is not a format; write one of %s", n.Format, strings.Join(formats, ", "))
	case signature == signatureRequired && n.SecretFile == "":
		v.fail("notify", "%q has no secretFile; set a file with the secret that signs the notifications, or set the format of a chat",
			n.urlOrFile())
	case signature == signatureUnsupported && n.SecretFile != "":
		v.fail("notify", "%s needs no secretFile, since its secret is in the url; remove it", n.Format)
	}
}

// validateNotifyFilter checks the keys about, language and group of one target.
func (c *Config) validateNotifyFilter(v *validator, n Notify) {
	includesRollouts := n.About != "problems" // The default includes rollouts, too.
	switch {
	case !slices.Contains([]string{"", "rollouts", "problems", "all"}, n.About):
		v.fail("notify", "about is %q; write rollouts, problems or all", n.About)
	case includesRollouts && !c.Headquarters():
		v.fail("notify", "is only for headquarters if it is about rollouts; write about: problems, or remove it")
	}

	switch {
	case !slices.Contains([]string{"", "en", "zh"}, n.Language):
		v.fail("notify", "language is %q; write en or zh", n.Language)
	case n.Language == "zh" && n.formatOrDefault() == "cloudevents":
		v.fail("notify", "language is only for chats; set format, or remove it")
	}

	isBelow := grouppath.Valid(n.Group) && grouppath.Within(n.Group, c.Group)
	if n.Group != "" && !isBelow {
		v.fail("notify", "group %q is not %s or a group below it; write its whole path, such as %s/east",
			n.Group, c.Group, c.Group)
	}
}

// Address returns the URL to which the notifications are sent. If URLFile is set, each call reads that file,
// because it may change.
func (n Notify) Address() (string, error) {
	if n.URLFile == "" {
		return n.URL, nil
	}

	data, err := files.ReadFile(n.URLFile)
	if err != nil {
		return "", fmt.Errorf("reading notify.urlFile: %w", err)
	}

	address := textfile.Value(data)
	if u, err := url.Parse(address); err != nil || !isHTTPURL(u) {
		// err is not included, because it would quote the address, which may contain a secret.
		return "", fmt.Errorf("notify.urlFile: %s has no valid address; write https://HOST[:PORT]/PATH", n.URLFile)
	}
	return address, nil
}
