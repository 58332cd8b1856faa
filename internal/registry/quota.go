package registry

import (
	"cmp"
	"errors"
	"regexp"
	"strings"
)

// QuotaRefusal is Harbor's description of a quota that a push would exceed, in Harbor's units, such as "2.9
// GiB".
type QuotaRefusal struct {
	// Project with the quota.
	Project string
	// Adding is the size of the push, Used the current usage, and Limit the quota. All are empty if the
	// registry doesn't report them.
	Adding, Used, Limit string
}

// harborQuotaPattern matches Harbor's message, the only part of the response with the figures. A separate request
// for them needs rights that a robot account may not have.
var harborQuotaPattern = regexp.MustCompile(
	`adding (\S+ \S+) of storage resource, which when updated to current usage of (\S+ \S+) will exceed the configured upper limit of (\S+ \S+?)\.?$`)

// QuotaOf returns the figures of an ErrQuota; false if err is another error.
func QuotaOf(err error) (QuotaRefusal, bool) {
	var e *Error
	if !errors.As(err, &e) || !errors.Is(e, ErrQuota) {
		return QuotaRefusal{}, false
	}
	project, _, _ := strings.Cut(cmp.Or(e.registryName, e.Repository), "/")
	q := QuotaRefusal{Project: project}
	if m := harborQuotaPattern.FindStringSubmatch(strings.TrimSpace(e.Message)); m != nil {
		q.Adding = m[1]
		q.Used = m[2]
		q.Limit = m[3]
	}
	return q, true
}
