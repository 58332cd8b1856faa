package bugreport

import (
	"regexp"
	"strings"
)

// redacted is the text that replaces a secret.
const redacted = "REDACTED"

const (
	// secretName matches the end of a name whose value is secret.
	secretName = `(?:password|\bpasswd|secret|token|credentials?|(?:api|access|secret|private)[-_]?key)`
	// quotedString matches a string in double quotes. The quotes may be escaped, as they are inside another
	// string.
	quotedString = `\\".*?\\"|"(?:[^"\\\n]|\\.)*"`
)

var (
	// secretKeyPattern matches the JSON and YAML keys whose values are secret.
	secretKeyPattern = regexp.MustCompile(`(?i)` + secretName + `$`)

	// urlPattern matches a URL, which ends at a space or a quote.
	urlPattern = regexp.MustCompile(`(?i)(?:https?|socks5h?)://` +
		`(?:([^\s"/]*)@)?` + // submatch 1: the user information
		`[^\s"\\/?#]*/?` + // the host
		`([^\s"\\?#]*)` + // submatch 2: the path
		`[?#]?((?:[^\s"\\]|\\+u)*)`) // submatch 3: the query and the fragment, with escapes such as \u0026

	// publicPathPattern matches the URL paths of registries, of agents and of the manual, including
	// punctuation that follows the URL in a sentence. Any other path may be a secret, like the path of a chat
	// service's webhook.
	publicPathPattern = regexp.MustCompile(
		`^(?:(?:v2|api/v2\.0|fanout-io/fanout)/[\w./:%-]*|service/token|hooks/harbor|hooks/distribution)?[.,;:)]*$`)

	// secretForms match secrets by their form, or by the text that precedes them. The first submatch of each
	// pattern is that preceding text, which is kept, or an empty "()". The rest of the match is redacted.
	secretForms = []*regexp.Regexp{
		// A private key in PEM format, even if its end is cut off.
		regexp.MustCompile(`(?s)()-----BEGIN [A-Z ]*PRIVATE KEY-----(?:[\w\s+/=\\:,-]*?-----END [A-Z ]*-----|[\w\s+/=\\]*)`),
		// A JSON Web Token.
		regexp.MustCompile(`()\beyJ[\w-]+\.[\w-]+\.[\w-]*`),
		// A bcrypt hash, as in an htpasswd file.
		regexp.MustCompile(`()\$2[abxy]\$\d\d\$[\w./]{53}`),
		// The value of the header Authorization or Cookie.
		regexp.MustCompile(`(?i)((?:authorization|cookie)\\*"?[:=] *\[?)(?:` + quotedString + `|[^"\\\n]+)`),
		// The credentials after "Bearer" or "Basic".
		regexp.MustCompile(`(\b(?:[Bb]earer|Basic) +)[\w.~+/-]{8,}=*`),
		// The value of a secret key or flag, as in password=x, "token": "x" or --secret x.
		regexp.MustCompile(`(?i)(` + secretName + `\\*"?[:=] *\[?|--` + secretName + ` )(?:` + quotedString + `|[^\s"\\]+)`),
	}
)

// Redactor removes secrets from text. It recognizes the site's own secrets by their values, and other secrets
// by their form.
type Redactor struct{ knownSecrets secrets }

// Text returns the text with each secret replaced by "REDACTED".
//
// All rules are matched against the original text, and the replacements are made at the end. Otherwise one
// rule could remove the word by which another rule recognizes a secret.
func (r *Redactor) Text(text string) string {
	m := mask{text: text, hidden: make([]bool, len(text))}
	for _, secret := range r.knownSecrets {
		m.hideAll(secret)
	}

	for _, form := range secretForms {
		for _, match := range form.FindAllStringSubmatchIndex(text, -1) {
			whole := submatch(match, 0)
			keptPrefix := submatch(match, 1)
			m.hide(keptPrefix.end, whole.end)
		}
	}
	m.hideInURLs()

	return m.apply()
}

// span is a range of bytes in a text. Both offsets are -1 for a submatch that did not match.
type span struct{ start, end int }

// submatch returns the span of submatch n in one result of FindAllStringSubmatchIndex. Submatch 0 is the whole
// match.
func submatch(match []int, n int) span { return span{match[2*n], match[2*n+1]} }

// mask marks the secret bytes of a text.
type mask struct {
	text   string
	hidden []bool
}

func (m mask) hide(start, end int) {
	for i := start; i < end; i++ {
		m.hidden[i] = true
	}
}

// hideAll hides every occurrence of secret.
func (m mask) hideAll(secret string) {
	from := 0
	for {
		i := strings.Index(m.text[from:], secret)
		if i < 0 {
			return
		}
		start := from + i
		end := start + len(secret)
		m.hide(start, end)
		from = end
	}
}

// hideInURLs hides the user information, the query and the path of each URL. The scheme and the host stay
// visible, and so does a path that is known to be public.
func (m mask) hideInURLs() {
	for _, match := range urlPattern.FindAllStringSubmatchIndex(m.text, -1) {
		user := submatch(match, 1)
		path := submatch(match, 2)
		query := submatch(match, 3)
		m.hide(user.start, user.end)
		m.hide(query.start, query.end)
		if !publicPathPattern.MatchString(m.text[path.start:path.end]) {
			m.hide(path.start, path.end)
		}
	}
}

// apply returns the text with each run of hidden bytes replaced by "REDACTED".
func (m mask) apply() string {
	var out strings.Builder
	for i, hidden := range m.hidden {
		continuesRun := i > 0 && m.hidden[i-1]
		switch {
		case !hidden:
			out.WriteByte(m.text[i])
		case !continuesRun:
			out.WriteString(redacted)
		}
	}
	return out.String()
}

// redactDocument redacts a decoded JSON or YAML document in place, and returns it. Working on the decoded
// values, and not on the encoded text, keeps the syntax of the document valid.
func (r *Redactor) redactDocument(doc any) any {
	switch doc := doc.(type) {
	case string:
		return r.Text(doc)
	case []any:
		// In the command of a verifier, a secret follows its flag as the next item.
		followsSecretFlag := false
		for i, item := range doc {
			doc[i] = r.redactDocument(item)
			if followsSecretFlag {
				doc[i] = redacted
			}
			text, _ := item.(string)
			followsSecretFlag = strings.HasPrefix(text, "-") && secretKeyPattern.MatchString(text)
		}
	case map[string]any:
		for key, value := range doc {
			if secretKeyPattern.MatchString(key) {
				value = redacted
			}
			doc[key] = r.redactDocument(value)
		}
	}
	return doc
}
