package view

import (
	"strings"
	"testing"
	"time"
)

// TestTree_Narrow: in 80 columns, each group and site of a busy tree has one line, and a reason stands below it.
func TestTree_Narrow(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC)
	busy := Member{Site: "sz-a", State: "syncing", Revision: 12345, Lag: 2, LagSeconds: 75, Pending: 3,
		BytesLeft: 3 << 29, Rate: 25 << 20, EtaSeconds: 61, LastContact: &now, Reason: "three refs are still to be delivered"}
	p := Picture{Tree: Tree{AsOf: &now, Groups: []Group{
		{Group: "hq/guangdong/shenzhen", State: "syncing", Revision: 12345, LastContact: &now, Members: []Member{busy}}}}}
	const want = `
GROUP / SITE           STATE          LAG  REFS LEFT  BYTES LEFT    ETA  CONTACT
hq/guangdong/shenzhen  syncing          0                                now
  sz-a                 syncing  2 (1m15s)          3     1.5 GiB  1m01s  now
    three refs are still to be delivered
`
	if got := p.Text(Style{Width: 80}); !strings.HasPrefix(got, want[1:]) {
		t.Errorf("got\n%s", got)
	}
	inFile := p.Text(Style{})
	p.Wide = true
	for _, text := range []string{inFile, p.Text(Style{Width: 80})} {
		if !strings.Contains(text, "REVISION") || !strings.Contains(text, "25 MiB/s") {
			t.Errorf("a column is missing:\n%s", text)
		}
	}
}
