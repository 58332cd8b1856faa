package integration

import "testing"

// TestFullLinkDelaysNoControl: one image fills a slow link for minutes, and control messages must not wait
// behind it. Their delay is measured in bytes that the link carries meanwhile, which does not depend on how
// busy the machine is.
func TestFullLinkDelaysNoControl(t *testing.T) {
	t.Parallel()
	sites := start(t, spec{name: "hq-a", group: "hq", counted: true}, spec{name: "gd-a", group: "hq/gd"})
	hq, city := sites["hq-a"], sites["gd-a"]
	small := image(t, 64<<10, 1)
	digest := push(t, hq, "app/web:1", small)
	hq.waitDeliveredEverywhere("app/web:1", digest)

	hq.link.throttle(mib / 4) // slow, so that little crosses while a busy machine does other things
	before := hq.link.down.Load()
	push(t, hq, "app/big:1", image(t, 12*mib, 1))
	hq.link.waitCarried(t, before, mib)

	// The proxy reads 32 KiB at a time and lets a connection send 64 KiB at once, so a few turns of that are
	// fair. A message that waits for the image would wait for at least 3.5 MiB.
	const share = 2 * mib
	steps := []struct {
		what string
		do   func()
	}{
		{"a tag moves to content that is there", func() {
			push(t, hq, "app/web:2", small)
			waitServes(t, city, "app/web:2", digest)
		}},
		{"headquarters asks the city", func() {
			// Not with fanoutctl: on a busy machine it takes time to start a program, while the link
			// continues.
			if out, err := hq.getDocument(nil, "why", "ref", "app/web:2", "site", "gd-a"); err != nil {
				t.Errorf("why: %v: %s", err, out)
			}
		}},
		{"the city says what it shows", func() { hq.waitDeliveredEverywhere("app/web:2", digest) }},
	}
	for _, step := range steps {
		from := hq.link.down.Load()
		step.do()
		crossed := hq.link.down.Load() - from
		t.Logf("%s: the link carried %d KiB meanwhile", step.what, crossed>>10)
		if crossed > share {
			t.Errorf("%s: the link carried %d bytes meanwhile, want %d at the most", step.what, crossed, share)
		}
	}
	if n := hq.link.down.Load() - before; n > 10*mib {
		t.Errorf("the link was free again: %d bytes had crossed", n)
	}
}
