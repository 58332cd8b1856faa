// Package placeholder fills in the placeholders in the query and the address of a check that runs during a wave,
// such as ${version}.
//
// A version is a tag or the text of a release file, so it can contain characters that have a meaning in a query. Each
// value is therefore escaped for the place at which it stands. A place for which no escaping exists is an error.
package placeholder

import (
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strings"
)

// Values are the values of the placeholders.
type Values struct {
	// Version is the value of ${version}, and PreviousVersion that of ${previousVersion}.
	Version, PreviousVersion string
	// Groups are the paths for which ${groups} stands.
	Groups []string
}

// Example has a value for each placeholder. It serves to check a query or an address before a rollout starts.
var Example = Values{Version: "0", PreviousVersion: "0", Groups: []string{"hq"}}

// pattern matches a placeholder. It leaves out ${1}, which PromQL's label_replace uses.
var pattern = regexp.MustCompile(`\$\{([A-Za-z][^}]*)\}`)

// In reports whether a text has a placeholder.
func In(text string) bool { return pattern.MatchString(text) }

// lookUp returns the values of the placeholder with the given name. Only "groups" can have several.
func (v Values) lookUp(name string) ([]string, error) {
	var values []string
	switch name {
	case "version":
		values = []string{v.Version}
	case "previousVersion":
		values = []string{v.PreviousVersion}
	case "groups":
		values = v.Groups
	default:
		return nil, fmt.Errorf("${%.40s} is not known; write ${version}, ${previousVersion} or ${groups}", name)
	}

	// An empty value would select other series, or none.
	if len(values) == 0 || values[0] == "" {
		return nil, fmt.Errorf("this rollout has no value for ${%s}", name)
	}
	return values, nil
}

// fill replaces each placeholder in text. encode returns the replacement, given the text before the placeholder, its
// name and its values.
func (v Values) fill(text string, encode func(before, name string, values []string) (string, error)) (string, error) {
	var out strings.Builder
	end := 0
	for _, match := range pattern.FindAllStringSubmatchIndex(text, -1) {
		name := text[match[2]:match[3]]
		values, err := v.lookUp(name)
		if err != nil {
			return "", err
		}
		encoded, err := encode(text[:match[0]], name, values)
		if err != nil {
			return "", err
		}

		out.WriteString(text[end:match[0]] + encoded)
		end = match[1]
	}
	return out.String() + text[end:], nil
}

// FillURL replaces the placeholders in the path and the parameters of an address. Commas separate the groups.
func (v Values) FillURL(address string) (string, error) {
	return v.fill(address, func(before, name string, values []string) (string, error) {
		_, afterScheme, _ := strings.Cut(before, "://")
		joined := strings.Join(values, ",")
		switch {
		case strings.Contains(afterScheme, "?"):
			return url.QueryEscape(joined), nil
		case !strings.Contains(afterScheme, "/"):
			return "", fmt.Errorf("${%s} is part of the host; write it in the path or in a parameter", name)
		case strings.Trim(joined, ".") == "":
			return "", fmt.Errorf("the value of ${%s} can't be part of a path", name)
		}
		return url.PathEscape(joined), nil
	})
}

// FillQuery replaces the placeholders in a PromQL query. They must stand in quotes. After =~ or !~, a value matches
// only itself, and ${groups} matches each of the groups.
func (v Values) FillQuery(query string) (string, error) {
	return v.fill(query, func(before, name string, values []string) (string, error) {
		quote, isRegexp := openString(before)
		if quote != '"' && quote != '\'' {
			return "", fmt.Errorf(`${%s} is not in quotes; write it as in {label=~"${%[1]s}"}`, name)
		}
		if name == "groups" && !isRegexp {
			return "", errors.New(`${groups} stands for several values; write it after =~, as in {group=~"${groups}"}`)
		}

		text := values[0]
		if isRegexp {
			text = anyOf(values)
		}
		return strings.NewReplacer(`\`, `\\`, string(quote), `\`+string(quote), "\n", `\n`).Replace(text), nil
	})
}

// anyOf returns a regular expression that matches exactly the given values.
func anyOf(values []string) string {
	var quoted []string
	for _, value := range values {
		quoted = append(quoted, regexp.QuoteMeta(value))
	}
	return "(?:" + strings.Join(quoted, "|") + ")"
}

// openString reads the start of a PromQL query. If that ends inside a string, it returns the string's quotation mark,
// and whether the string is the regular expression of a label matcher. Otherwise quote is 0.
func openString(start string) (quote byte, isRegexp bool) {
	inComment := false
	for i := 0; i < len(start); i++ {
		c := start[i]
		switch {
		case inComment:
			inComment = c != '\n'
		case quote == 0 && c == '#':
			inComment = true
		case quote == 0 && (c == '"' || c == '\'' || c == '`'):
			quote = c
			isRegexp = strings.HasSuffix(strings.TrimSpace(start[:i]), "~")
		case quote != 0 && c == quote:
			quote = 0
		case quote != 0 && quote != '`' && c == '\\':
			if i == len(start)-1 {
				return 0, false // The backslash would escape the first character of the value.
			}
			i++
		}
	}
	return quote, isRegexp
}
