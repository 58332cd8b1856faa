package view

import "strings"

// Login is the document of `login`.
type Login struct {
	SchemaVersion int `json:"schemaVersion"`
	// User is the user's name as the bindings of the access file contain it.
	User  string   `json:"user"`
	Teams []string `json:"teams"`
	Roles []string `json:"roles"`
	// Issuer is the URL of the login server.
	Issuer      string `json:"issuer"`
	TrustDomain string `json:"trustDomain"`
	// Warning explains why roles may be missing. It is empty if nothing is wrong.
	Warning string `json:"warning,omitempty"`
}

// Text reports who is logged in, and with which roles.
func (l Login) Text(Style) string {
	text := "Logged in as " + Clean(l.User)
	if len(l.Teams) > 0 {
		text += ", member of " + Clean(strings.Join(l.Teams, ", "))
	}
	if len(l.Roles) > 0 {
		text += ". Your roles: " + strings.Join(l.Roles, ", ") + "\n"
	} else {
		text += ". You have no role yet. An administrator gives roles with: fanoutctl apply -f FILE\n"
	}

	if l.Warning != "" {
		text += l.Warning + "\n"
	}
	return text
}
