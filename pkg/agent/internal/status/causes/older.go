package causes

import (
	"strings"

	"github.com/fanout-io/fanout/internal/text/wording"
)

// shortReason keeps the outermost and the innermost part of a chain of errors. Older agents report the whole chain as
// the reason of a ref, without a summary.
func shortReason(reason string) string {
	reason = wording.FirstLine(reason)
	parts := strings.Split(reason, ": ")
	if len(parts) > 2 {
		return parts[0] + ": " + parts[len(parts)-1]
	}
	return reason
}
