package notify

import (
	"net/url"
	"strings"
)

// A notification links to a place on the web page. A place is a route of pkg/web/assets/app.js.

// frontPage is the place that lists all problems.
const frontPage = "/"

// maxLinkSize is the maximum size of a link in bytes. A link is never shortened, so it must leave room for the text.
const maxLinkSize = 600

// link is the link of a chat message. Its address is empty if the message has none.
type link struct {
	address string
	// label is the text for a chat that shows one in place of the address.
	label string
}

// after returns text with the address in a line of its own, for a chat that finds the links in a plain text.
func (l link) after(text string) string {
	if l.address == "" {
		return text
	}
	return text + "\n" + l.address
}

// addressOf returns the address of a place, or "" if http.pageURL is not set.
func (t *Targets) addressOf(place string) string {
	if t.pageURL == "" {
		return ""
	}

	page := strings.TrimRight(t.pageURL, "/") + "/"
	address := page + (&url.URL{Fragment: place}).String()
	if place == frontPage || len(address) > maxLinkSize {
		return page
	}
	return address
}

// rolloutPlace returns the place of the rollout with an ID.
func rolloutPlace(id string) string { return "/rollout/" + id }

// placeOf returns the place that shows problems which share a notification. problems must not be empty.
func (n *notifier) placeOf(problems ...Problem) string {
	place := n.placeOfOne(problems[0])
	for _, p := range problems[1:] {
		if n.placeOfOne(p) != place {
			return frontPage
		}
	}
	return place
}

// placeOfOne returns the place at which a person decides about a problem, or else that of its subject.
func (n *notifier) placeOfOne(p Problem) string {
	switch s := p.Subject; {
	case s.Rollout != "":
		return rolloutPlace(s.Rollout)
	case !n.covers(s.Group):
		return frontPage // The people of a region may not view the outage above that cuts them off.
	case s.Ref != "":
		return "/conflicts"
	case s.Site != "":
		return "/site/" + s.Site
	case s.Group != "":
		return "/group/" + s.Group
	}
	return frontPage
}
