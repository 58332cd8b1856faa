package login

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/coreos/go-oidc/v3/oidc"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

const (
	// MaxToken bounds an ID token.
	MaxToken = 64 << 10
	maxName  = 256
)

// Person is who an ID token is about.
type Person struct {
	Name    string   // without the prefix that bindings have
	Teams   []string // as the issuer reports them
	Issuer  string
	Subject string // stays the same when the person gets another name
	Expiry  time.Time
	// TeamsOmitted means that the person has groups, and the issuer has left them out. See TeamsOmittedText.
	TeamsOmitted bool
	nonce        string
}

// TeamsOmittedText explains Person.TeamsOmitted to that person.
const TeamsOmittedText = "The login server left out your groups, so their roles do not apply. Microsoft Entra does that " +
	"above 200 groups. An administrator can let it report only the groups that are assigned to the application, or give " +
	"you the roles by name."

// Refused means that a token is not valid. Its text says what to do.
type Refused struct{ Reason string }

func (r *Refused) Error() string { return r.Reason }

func refuse(format string, args ...any) error { return &Refused{fmt.Sprintf(format, args...)} }

// algorithms have a private key at the issuer alone.
var algorithms = []string{
	oidc.RS256, oidc.RS384, oidc.RS512, oidc.ES256, oidc.ES384, oidc.ES512, oidc.PS256, oidc.PS384, oidc.PS512, oidc.EdDSA,
}

// Verify returns who an ID token is about. The error is a *Refused if the token is not valid, or else ErrUnavailable.
func (p *Provider) Verify(ctx context.Context, token string) (*Person, error) {
	if len(token) > MaxToken {
		return nil, refuse("the ID token has more than %d bytes; let the login server report fewer groups", MaxToken)
	}
	says := peek(token)
	if says == nil {
		return nil, refuse("this is not an ID token; log in again")
	}
	m, err := p.metadata(ctx, keysFresh)
	if err == nil && says.Issuer == p.cfg.Issuer && !m.has(says.key) {
		m, err = p.metadata(ctx, askAgain) // the issuer may have a new key
	}
	if err != nil {
		return nil, err
	}
	verifier := oidc.NewVerifier(p.cfg.Issuer, &oidc.StaticKeySet{PublicKeys: m.public()},
		&oidc.Config{ClientID: p.cfg.ClientID, SupportedSigningAlgs: algorithms, Now: p.cfg.Now})
	id, err := verifier.Verify(ctx, token)
	if why := m.unusable[says.key]; err != nil && why != nil && says.Issuer == p.cfg.Issuer && !m.has(says.key) {
		return nil, refuse("this login is signed with the key %q, which can't be used (%s); %s", phrase.Clip(says.key, maxName),
			phrase.Clip(why.Error(), maxName), useSupportedKey)
	}
	if err != nil {
		return nil, p.explain(says, err)
	}
	return p.person(id)
}

// claims are what a token says before it is verified. They only serve to find the key, and to explain a refusal.
type claims struct {
	Issuer   string  `json:"iss"`
	Audience any     `json:"aud"`
	Expiry   float64 `json:"exp"`
	key      string
}

// peek returns nil if the token is no JSON web token.
func peek(token string) *claims {
	parts := strings.Split(token, ".")
	if len(parts) != 3 {
		return nil
	}
	c := &claims{}
	var header struct {
		Key string `json:"kid"`
	}
	for i, to := range []any{&header, c} {
		if b, err := base64.RawURLEncoding.DecodeString(parts[i]); err != nil || json.Unmarshal(b, to) != nil {
			return nil
		}
	}
	c.key = header.Key
	return c
}

// Expiry returns when an ID token ends, without verifying it. It is for those who got the token from the issuer.
func Expiry(token string) time.Time {
	c := peek(token)
	if c == nil {
		return time.Time{}
	}
	return time.Unix(int64(c.Expiry), 0)
}

// explain says in words why a token was refused.
func (p *Provider) explain(says *claims, err error) error {
	audience := fmt.Sprint(says.Audience)
	list, _ := says.Audience.([]any)
	var ended *oidc.TokenExpiredError
	switch {
	case says.Issuer != p.cfg.Issuer:
		return refuse("this login is from %q, and only %s is trusted here; log in again", phrase.Clip(says.Issuer, maxName), p.cfg.Issuer)
	case errors.As(err, &ended):
		return refuse("this login ended at %s; log in again", ended.Expiry.UTC().Format(time.RFC3339))
	case says.Audience != p.cfg.ClientID && !slices.Contains(list, any(p.cfg.ClientID)):
		return refuse("this login is for the application %s, not for %s; log in again", phrase.Clip(audience, maxName), p.cfg.ClientID)
	}
	return refuse("%s has not signed this login, or not for now; log in again, and compare the clocks (%s)",
		p.cfg.Issuer, phrase.Clip(strings.TrimPrefix(err.Error(), "oidc: "), maxName))
}

func (p *Provider) person(id *oidc.IDToken) (*Person, error) {
	var all map[string]any
	if err := id.Claims(&all); err != nil {
		return nil, refuse("the claims of this login can't be read: %v", err)
	}
	name, err := p.name(all)
	if err != nil {
		return nil, err
	}
	teams, err := p.teams(all)
	if err != nil {
		return nil, err
	}
	return &Person{
		Name:         name,
		Teams:        teams,
		Issuer:       id.Issuer,
		Subject:      id.Subject,
		Expiry:       id.Expiry,
		TeamsOmitted: len(teams) == 0 && p.omitsTeams(all),
		nonce:        id.Nonce,
	}, nil
}

func (p *Provider) teamsClaim() string { return cmp.Or(p.cfg.TeamsClaim, "groups") }

// omitsTeams reports whether a token says where to ask for the groups, or only that there are some.
func (p *Provider) omitsTeams(all map[string]any) bool {
	elsewhere, _ := all["_claim_names"].(map[string]any)
	return elsewhere[p.teamsClaim()] != nil ||
		p.teamsClaim() == "groups" && (all["hasgroups"] == true || all["hasgroups"] == "true")
}

// name returns the name of a person from the claims.
func (p *Provider) name(all map[string]any) (string, error) {
	from := []string{p.cfg.UsernameClaim}
	if from[0] == "" {
		from = []string{"email", "preferred_username", "sub"}
	}
	for _, claim := range from {
		name, _ := all[claim].(string)
		if name == "" {
			continue
		}
		if verified, there := all["email_verified"]; claim == "email" && there && verified != true && verified != "true" {
			return "", refuse("%s has not verified that %s is your address; verify it there, and log in again",
				p.cfg.Issuer, phrase.Clip(name, maxName))
		}
		if len(name) > maxName || !utf8.ValidString(name) || strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsGraphic(r) }) {
			return "", refuse("the name in the claim %s is too long, or has invisible characters", claim)
		}
		return name, nil
	}
	return "", refuse("this login has no claim %s with a name; an administrator can choose another one with "+
		"oidc.usernameClaim", strings.Join(from, ", "))
}

func (p *Provider) teams(all map[string]any) ([]string, error) {
	claim := p.teamsClaim()
	switch v := all[claim].(type) {
	case nil:
		return nil, nil
	case string:
		return []string{v}, nil
	case []any:
		teams := make([]string, 0, len(v))
		for _, x := range v {
			team, ok := x.(string)
			if !ok {
				return nil, refuse("the claim %s of this login is not a list of names; an administrator can choose another "+
					"one with oidc.teamsClaim", claim)
			}
			teams = append(teams, team)
		}
		return teams, nil
	}
	return nil, refuse("the claim %s of this login is not a list of names; an administrator can choose another one with "+
		"oidc.teamsClaim", claim)
}
