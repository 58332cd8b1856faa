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
	// MaxTokenSize is the maximum size of an ID token, in bytes.
	MaxTokenSize = 64 << 10
	// maxNameLength is the maximum length of a person's name. Text from a token or from the issuer is also
	// clipped to this length in error messages.
	maxNameLength = 256
)

// Person is the person whom a verified ID token identifies.
type Person struct {
	// Name is the person's name, without the prefix "oidc:" that it has in role bindings.
	Name string
	// Teams are the person's groups at the issuer, as the issuer reports them.
	Teams []string
	// Issuer is the URL of the issuer.
	Issuer string
	// Subject is the ID of the person at the issuer. It stays the same when the person gets another name.
	Subject string
	// Expiry is when the token expires.
	Expiry time.Time
	// TeamsOmitted means that the person has groups, but the issuer left them out of the token. Microsoft
	// Entra does that if there are too many.
	TeamsOmitted bool

	// nonce is the nonce in the token, which Finish compares with the nonce of the attempt.
	nonce string
}

// TeamsOmittedText explains Person.TeamsOmitted to that person.
const TeamsOmittedText = "The login server left out your groups, so their roles do not apply. Microsoft Entra does that " +
	"above 200 groups. An administrator can let it report only the groups that are assigned to the application, or give " +
	"you the roles by name."

// RefusedError means that a token is not valid, or that a login was refused. Its text tells the person what to
// do.
type RefusedError struct{ Reason string }

func (r *RefusedError) Error() string { return r.Reason }

// refuse returns a *RefusedError with a formatted reason.
func refuse(format string, args ...any) error { return &RefusedError{fmt.Sprintf(format, args...)} }

// signingAlgorithms are the accepted algorithms. All are asymmetric, so only the issuer has the key that
// signs.
var signingAlgorithms = []string{
	oidc.RS256, oidc.RS384, oidc.RS512,
	oidc.ES256, oidc.ES384, oidc.ES512,
	oidc.PS256, oidc.PS384, oidc.PS512,
	oidc.EdDSA,
}

// Verify verifies an ID token, and returns the person whom it identifies. The error is a *RefusedError if the
// token is not valid. It wraps ErrUnavailable if the keys of the issuer are not available.
func (p *Provider) Verify(ctx context.Context, token string) (*Person, error) {
	if len(token) > MaxTokenSize {
		return nil, refuse("the ID token has more than %d bytes; let the login server report fewer groups", MaxTokenSize)
	}
	claims := parseUnverified(token)
	if claims == nil {
		return nil, refuse("this is not an ID token; log in again")
	}

	issuerMetadata, err := p.metadataFor(ctx, claims)
	if err != nil {
		return nil, err
	}

	verifier := oidc.NewVerifier(p.cfg.Issuer, &oidc.StaticKeySet{PublicKeys: issuerMetadata.signatureKeys()},
		&oidc.Config{ClientID: p.cfg.ClientID, SupportedSigningAlgs: signingAlgorithms, Now: p.cfg.Now})
	idToken, err := verifier.Verify(ctx, token)
	if err != nil {
		// If the token names a key of the issuer that could not be parsed, report that key as the cause.
		keyErr := issuerMetadata.unusableKeys[claims.keyID]
		if keyErr != nil && p.namesMissingKey(claims, issuerMetadata) {
			return nil, refuse("this login is signed with the key %q, which can't be used (%s); %s",
				phrase.Clip(claims.keyID, maxNameLength), phrase.Clip(keyErr.Error(), maxNameLength), useSupportedKey)
		}
		return nil, p.explainRefusal(claims, err)
	}
	return p.personOf(idToken)
}

// metadataFor returns the issuer's metadata, which includes its public keys, to verify a token with these claims.
func (p *Provider) metadataFor(ctx context.Context, claims *unverifiedClaims) (*metadata, error) {
	m, err := p.metadata(ctx, keysMaxAge)
	if err != nil {
		return nil, err
	}
	if p.namesMissingKey(claims, m) {
		// The issuer may have a new key. So fetch its keys again, unless they are younger than minFetchInterval.
		return p.metadata(ctx, minFetchInterval)
	}
	return m, nil
}

// namesMissingKey reports whether a token claims to be signed by our issuer, with a key that m lacks.
func (p *Provider) namesMissingKey(claims *unverifiedClaims, m *metadata) bool {
	return claims.Issuer == p.cfg.Issuer && !m.hasKey(claims.keyID)
}

// unverifiedClaims are claims, the named values in a token, that were read without checking the token's
// signature. They serve only to find the key and to explain a refusal, and never to accept a token.
type unverifiedClaims struct {
	Issuer   string  `json:"iss"`
	Audience any     `json:"aud"`
	Expiry   float64 `json:"exp"`
	keyID    string  // from the header of the token
}

// isFor reports whether the audience of the token, which is one string or a list of strings, includes clientID.
func (c *unverifiedClaims) isFor(clientID string) bool {
	if list, isList := c.Audience.([]any); isList {
		return slices.Contains(list, any(clientID))
	}
	return c.Audience == clientID
}

// parseUnverified reads the claims of a token without verifying it. It returns nil if the token is not a JSON
// web token.
func parseUnverified(token string) *unverifiedClaims {
	parts := strings.Split(token, ".")
	if len(parts) != 3 { // header, claims and signature
		return nil
	}

	var header struct {
		KeyID string `json:"kid"`
	}
	if err := decodeTokenPart(parts[0], &header); err != nil {
		return nil
	}

	claims := &unverifiedClaims{keyID: header.KeyID}
	if err := decodeTokenPart(parts[1], claims); err != nil {
		return nil
	}
	return claims
}

// decodeTokenPart decodes the header or the claims of a JSON web token into target.
func decodeTokenPart(part string, target any) error {
	decoded, err := base64.RawURLEncoding.DecodeString(part)
	if err != nil {
		return err
	}
	return json.Unmarshal(decoded, target)
}

// Expiry returns when an ID token expires, or the zero time if the token can't be parsed. It does not verify
// the token, so it is only for callers that got the token from the issuer themselves.
func Expiry(token string) time.Time {
	c := parseUnverified(token)
	if c == nil {
		return time.Time{}
	}
	return time.Unix(int64(c.Expiry), 0)
}

// explainRefusal converts err, the error of the token's verification, to a *RefusedError that a person can
// understand.
func (p *Provider) explainRefusal(claims *unverifiedClaims, err error) error {
	var expired *oidc.TokenExpiredError
	switch {
	case claims.Issuer != p.cfg.Issuer:
		return refuse("this login is from %q, and only %s is trusted here; log in again",
			phrase.Clip(claims.Issuer, maxNameLength), p.cfg.Issuer)
	case errors.As(err, &expired):
		return refuse("this login ended at %s; log in again", expired.Expiry.UTC().Format(time.RFC3339))
	case !claims.isFor(p.cfg.ClientID):
		return refuse("this login is for the application %s, not for %s; log in again",
			phrase.Clip(fmt.Sprint(claims.Audience), maxNameLength), p.cfg.ClientID)
	}
	// The remaining causes include a wrong signature, and a token that is not valid yet.
	return refuse("%s has not signed this login, or not for now; log in again, and compare the clocks (%s)",
		p.cfg.Issuer, phrase.Clip(strings.TrimPrefix(err.Error(), "oidc: "), maxNameLength))
}

// personOf returns the person that the claims of a verified token describe.
func (p *Provider) personOf(idToken *oidc.IDToken) (*Person, error) {
	var claims map[string]any
	if err := idToken.Claims(&claims); err != nil {
		return nil, refuse("the claims of this login can't be read: %v", err)
	}

	name, err := p.nameOf(claims)
	if err != nil {
		return nil, err
	}
	teams, err := p.teamsOf(claims)
	if err != nil {
		return nil, err
	}

	return &Person{
		Name:         name,
		Teams:        teams,
		Issuer:       idToken.Issuer,
		Subject:      idToken.Subject,
		Expiry:       idToken.Expiry,
		TeamsOmitted: len(teams) == 0 && p.omitsTeams(claims),
		nonce:        idToken.Nonce,
	}, nil
}

func (p *Provider) teamsClaim() string { return cmp.Or(p.cfg.TeamsClaim, "groups") }

// omitsTeams reports whether the claims show that the person has groups which the token does not list. An
// issuer then either refers to another source in "_claim_names", or sets "hasgroups".
func (p *Provider) omitsTeams(claims map[string]any) bool {
	externalClaims, _ := claims["_claim_names"].(map[string]any)
	if externalClaims[p.teamsClaim()] != nil {
		return true
	}
	return p.teamsClaim() == "groups" && isTrue(claims["hasgroups"])
}

// isTrue reports whether the value of a claim is true, either as a boolean or as a string.
func isTrue(value any) bool { return value == true || value == "true" }

// nameOf returns the name of a person from the claims. It refuses an email address that the issuer marks as
// not verified.
func (p *Provider) nameOf(claims map[string]any) (string, error) {
	candidates := []string{"email", "preferred_username", "sub"}
	if p.cfg.UsernameClaim != "" {
		candidates = []string{p.cfg.UsernameClaim}
	}

	for _, claim := range candidates {
		name, _ := claims[claim].(string)
		if name == "" {
			continue
		}

		if claim == "email" && marksEmailUnverified(claims) {
			return "", refuse("%s has not verified that %s is your address; verify it there, and log in again",
				p.cfg.Issuer, phrase.Clip(name, maxNameLength))
		}
		if len(name) > maxNameLength || !utf8.ValidString(name) || strings.ContainsFunc(name, isInvisible) {
			return "", refuse("the name in the claim %s is too long, or has invisible characters", claim)
		}
		return name, nil
	}

	return "", refuse("this login has no claim %s with a name; an administrator can choose another one with "+
		"oidc.usernameClaim", strings.Join(candidates, ", "))
}

// marksEmailUnverified reports whether the claims say that the email address is not verified. Claims that say
// nothing about it are accepted.
func marksEmailUnverified(claims map[string]any) bool {
	verified, isStated := claims["email_verified"]
	return isStated && !isTrue(verified)
}

func isInvisible(r rune) bool { return !unicode.IsGraphic(r) }

// teamsOf returns the teams of a person from the claims. The claim may be missing, one string, or a list of strings.
func (p *Provider) teamsOf(claims map[string]any) ([]string, error) {
	claim := p.teamsClaim()
	switch v := claims[claim].(type) {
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
