package view

import (
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/pkg/join"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// NewToken is the document of `token create`. It contains a join token, which is a secret with which one new
// site or user gets a certificate.
type NewToken struct {
	SchemaVersion int    `json:"schemaVersion"`
	ID            string `json:"id"`
	Group         string `json:"group"`
	Site          string `json:"site"`
	// User is set if the token is for a user. Then Site is "user/NAME".
	User string `json:"user,omitempty"`
	// Token is the secret itself. It is also part of Command, but a script may want to pass it with
	// --token-file.
	Token string `json:"token"`
	// Command is the command to run on the machine of the new site or of the user.
	Command string     `json:"command"`
	EndsAt  *time.Time `json:"endsAt,omitempty"`
}

// NewTokenOf converts a response, and builds the join command. The secret is a separate parameter, because
// only the caller has it.
func NewTokenOf(r *adminv1.CreateTokenResponse, secret string) NewToken {
	created := r.GetToken()

	program := "fanoutd"
	flags := []string{"--group", created.GetGroup(), "--site", created.GetSite()}
	if created.GetUser() != "" {
		program = "fanoutctl"
		flags = []string{"--user", created.GetUser()}
	}

	// A standby is a member that can take the place of headquarters. It runs without a registry.
	if created.GetStandby() {
		flags = append(flags, "--registry", "none")
	}
	for _, host := range created.GetRegistryHosts() {
		flags = append(flags, "--registry-host", host)
	}

	words := slices.Concat([]string{program, "join"}, r.GetAddresses(), flags, []string{"--token", secret})
	for _, checksum := range r.GetAuthorities() {
		words = append(words, "--authority", join.FormatChecksum(checksum))
	}

	return NewToken{
		SchemaVersion: SchemaVersion,
		ID:            join.TokenID(created.GetKey()),
		Group:         created.GetGroup(),
		Site:          created.GetSite(),
		User:          created.GetUser(),
		Token:         secret,
		Command:       strings.Join(words, " "),
		EndsAt:        timeOrNil(created.GetEndsAt()),
	}
}

// Text returns only the join command, so that a script can pass it on.
func (t NewToken) Text(Style) string { return Clean(t.Command) + "\n" }

// Tokens is the document of `token list`.
type Tokens struct {
	SchemaVersion int     `json:"schemaVersion"`
	Tokens        []Token `json:"tokens"`
}

// Token describes a token without its secret. It lets the site in Site join, or a user if Site is "user/NAME".
// If Site is "reporter/NAME", the token lets a cluster report which images it runs. Such a token never expires
// and can be used many times.
type Token struct {
	ID        string     `json:"id"`
	Group     string     `json:"group"`
	Site      string     `json:"site"`
	EndsAt    *time.Time `json:"endsAt,omitempty"`
	CreatedBy string     `json:"createdBy"`
	Used      bool       `json:"used"`
}

// TokensOf converts a response. It lists the join tokens first, and then the tokens of reporters.
func TokensOf(r *adminv1.TokensResponse) Tokens {
	doc := Tokens{SchemaVersion: SchemaVersion, Tokens: []Token{}}
	for _, t := range r.GetTokens() {
		doc.Tokens = append(doc.Tokens, Token{
			ID:        join.TokenID(t.GetKey()),
			Group:     t.GetGroup(),
			Site:      t.GetSite(),
			EndsAt:    timeOrNil(t.GetEndsAt()),
			CreatedBy: t.GetCreatedBy(),
			Used:      len(t.GetUsedBy()) > 0,
		})
	}

	for _, t := range r.GetReporters() {
		doc.Tokens = append(doc.Tokens, Token{
			ID:        join.TokenID(t.GetKey()),
			Group:     r.GetGroup(),
			Site:      "reporter/" + t.GetName(),
			CreatedBy: t.GetCreatedBy(),
		})
	}
	return doc
}

// Text returns a table of the tokens.
func (d Tokens) Text(s Style) string {
	if len(d.Tokens) == 0 {
		return "No tokens\n"
	}

	rows := make([][]cell, 0, len(d.Tokens))
	for _, t := range d.Tokens {
		used := "no"
		ends := timeText(t.EndsAt)
		if t.Used {
			used = "yes"
		}

		// Only the token of a reporter has no end. It can be used many times, so USED does not apply.
		if t.EndsAt == nil {
			used = "-"
			ends = "never"
		}
		rows = append(rows, []cell{
			plain(t.ID), plain(t.Group), plain(t.Site), plain(used), plain(ends), plain(t.CreatedBy),
		})
	}
	return table(s, []string{"ID", "GROUP", "SITE", "USED", "ENDS", "CREATED BY"}, rows)
}

// DeletedToken is the document of `token delete`.
type DeletedToken struct {
	SchemaVersion int    `json:"schemaVersion"`
	ID            string `json:"id"`
}

// Text returns the result in one line.
func (d DeletedToken) Text(Style) string { return "deleted " + d.ID + "\n" }

// JoinedSite is the document of `fanoutd join`.
type JoinedSite struct {
	SchemaVersion int    `json:"schemaVersion"`
	Site          string `json:"site"`
	Group         string `json:"group"`
	Config        string `json:"config"`

	// Harbor describes what --harbor-setup has done. It is nil if there was nothing to do.
	Harbor *HarborSetup `json:"harbor,omitempty"`
	// HarborCommand is the command that gives the agent its account at Harbor. It is empty if the site needs
	// no account.
	HarborCommand string `json:"-"`
	// Start is the command that starts the agent. It is empty if the agent is started as a service.
	Start string `json:"start,omitempty"`
	// Existed means that the site had already joined before this command ran.
	Existed bool `json:"existed,omitempty"`
	// Changed means that the command has changed something: the site has joined, its Harbor was set up, it got a
	// key for upgrades, or its service was installed or started.
	Changed bool `json:"changed"`
}

// Text reports that the site has joined, and explains how its agent is started.
func (d JoinedSite) Text(Style) string {
	joined := harborStepText(d.Harbor, d.HarborCommand) + d.Site + " joined " + d.Group
	if d.Existed {
		joined += " before"
	}

	needsManualStart := d.Start != ""
	switch {
	case needsManualStart && !d.Changed:
		return joined + ". Nothing was changed. To start its agent, run as the user who owns these files:\n  " + d.Start + "\n"
	case needsManualStart:
		return joined + ". Start its agent, as the user who owns these files:\n  " + d.Start + "\n"
	case !d.Changed:
		return joined + ". Nothing was changed.\n"
	case d.Existed:
		return joined + ", and keeps its settings. To see how its service does:\n  systemctl status fanoutd\n"
	}
	return joined + ". Its agent starts as the service fanoutd. To see how it does:\n  systemctl status fanoutd\n"
}
