package existing

import "testing"

func TestOtherSettings_ComparesTexts(t *testing.T) {
	site := &Site{text: []byte("labels: {rack: 12, area: 0755, version: 1.1}\nfabric: {siblings: yes}")}
	for settings, differences := range map[string]int{
		`labels: {rack: "12", area: "0755"}`: 0,
		`fabric: {siblings: True}`:           0,
		`fabric: {siblings: false}`:          1,
		`labels: {area: 493, version: 1.10}`: 2,
	} {
		if got := site.differingSettings([]byte(settings)); len(got) != differences {
			t.Errorf("%s: got %q, want %d differences", settings, got, differences)
		}
	}
}
