package admin

import (
	"testing"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// An older member would not enforce the limit for passwords, so only a change of that limit needs the level.
func TestRequiredLevel_LimitPasswords(t *testing.T) {
	on := &catalogv1.Access{LimitPasswords: new(true)}
	off := &catalogv1.Access{LimitPasswords: new(false)}
	for name, tt := range map[string]struct {
		stored, given *catalogv1.Access
		want          uint32
	}{
		"turned on":     {nil, on, feature.LimitPasswords},
		"stays on":      {on, on, feature.Access},
		"stays off":     {nil, off, feature.Access},
		"not mentioned": {on, &catalogv1.Access{}, feature.Access},
	} {
		req := &adminv1.CheckSettingsRequest{Access: &adminv1.SetAccessRequest{Access: tt.given}}
		if got, _ := requiredLevel(req, tt.stored); got != tt.want {
			t.Errorf("%s: got level %d, want %d", name, got, tt.want)
		}
	}
}
