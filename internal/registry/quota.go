package registry

import (
	"cmp"
	"errors"
	"regexp"
	"strings"
)

// QuotaRefusal describes the quota that a refused push would have exceeded. The sizes are texts as Harbor
// formats them, such as "2.9 GiB".
type QuotaRefusal struct {
	// Project is the project that has the quota.
	Project string
	// Adding is the size of the push, Used the current usage, and Limit the quota. All are empty if the
	// registry doesn't report them.
	Adding, Used, Limit string
}

// harborQuotaPattern matches Harbor's message, which is the only part of the response that contains the sizes.
// A separate request for them would need rights that a robot account may not have.
var harborQuotaPattern = regexp.MustCompile(
	`adding (\S+ \S+) of storage resource, which when updated to current usage of (\S+ \S+) will exceed the configured upper limit of (\S+ \S+?)\.?$`)

// QuotaOf returns the details of an ErrQuota. The second result is false if err is another error.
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
