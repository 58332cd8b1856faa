package rollout

import "testing"

func TestComparePredecessors(t *testing.T) {
	for _, tt := range [][3]string{
		{"1.6.0", "1.5.0", "1.4.1"}, {"1.4.2", "1.4.1", "1.5.0"}, {"1.5", "1.4", "2.0"}, {"web-7", "web-6", "api-9"},
	} {
		if comparePredecessors(tt[0], tt[1], tt[2]) >= 0 {
			t.Errorf("%s replaces %s, want %s", tt[0], tt[2], tt[1])
		}
	}
}
