package main

import (
	"strings"
	"testing"
)

func TestPublish_UrgentWarnsIfIgnored(t *testing.T) {
	server := onSocket(t, &fake{publish: func(r *publishRequest, s publishStream) error {
		last := step(r, 2, true)
		last.Urgent = r.GetUrgent() && r.GetRef() == "new:1"
		if r.GetUrgent() && r.GetRef() == "text:1" { // as release 0.3.0 answers
			last.Message = "it is urgent until 2030-01-01T00:00:00Z"
		}
		return send(s, last)
	}})
	r := runCtl(t, "--server", server, "publish", "new:1", "text:1", "old:1", "--urgent")
	if r.code != 0 || !strings.Contains(r.err, "old:1 is not urgent") || strings.Count(r.err, "is not urgent") != 1 {
		t.Errorf("%+v", r)
	}
	if r := runCtl(t, "--server", server, "publish", "--existing", "--urgent"); r.code != exitUsage {
		t.Errorf("%+v", r)
	}
}
