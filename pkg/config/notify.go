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
		u, err := url.Parse(target.URL)
		isValidURL := err == nil && isHTTPURL(u)
		address := cmp.Or(target.URLFile, target.URL)
		switch {
		case target.URL != "" && target.URLFile != "":
			v.fail("notify", "has both url and urlFile %s; remove one of them", target.URLFile)
		case target.URLFile == "" && !isValidURL:
			v.fail("notify", "%q is not a valid address; write https://HOST[:PORT]/PATH", target.URL)
		case target.URLFile == "" && u.User != nil:
			v.fail("notify", "the address at %s contains a user; remove it, and use secretFile to authenticate", u.Host)
		case seen[address]:
			v.fail("notify", "%q is listed twice; remove one of them", address)
		}
		seen[address] = true

		c.validateNotifyFilter(v, target)

		signature, known := notifyFormats[cmp.Or(target.Format, "cloudevents")]
		switch {
		case !known:
			formats := slices.Sorted(maps.Keys(notifyFormats))
			v.fail("notify", "%q is not a format; write one of %s", target.Format, strings.Join(formats, ", "))
		case signature == signatureRequired && target.SecretFile == "":
			v.fail("notify", "%q has no secretFile; set a file with the secret that signs the notifications, or set the format of a chat", address)
		case signature == signatureUnsupported && target.SecretFile != "":
			v.fail("notify", "%s needs no secretFile, since its secret is in the url; remove it", target.Format)
		}
	}
}

// validateNotifyFilter checks the keys about, language and group of one target.
func (c *Config) validateNotifyFilter(v *validator, n Notify) {
	switch {
	case !slices.Contains([]string{"", "rollouts", "problems", "all"}, n.About):
		v.fail("notify", "about is %q; write rollouts, problems or all", n.About)
	case n.About != "problems" && !c.Headquarters():
		v.fail("notify", "is only for headquarters if it is about rollouts; write about: problems, or remove it")
	}

	switch {
	case !slices.Contains([]string{"", "en", "zh"}, n.Language):
		v.fail("notify", "language is %q; write en or zh", n.Language)
	case n.Language == "zh" && cmp.Or(n.Format, "cloudevents") == "cloudevents":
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
