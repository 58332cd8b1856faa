// Package reference holds the page of the manual that the programs serve, since many sites have no internet.
package reference

import _ "embed" // the page

// Causes is the page that explains each cause, in Markdown. Each cause is an anchor.
//
//go:embed causes.md
var Causes string
