package integration

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/crane"
	ggcr "github.com/google/go-containerregistry/pkg/v1"
)

// BenchmarkSlowLinks delivers an image over the kernel's TCP, through a router with a rate and a queue. All links run
// at the same time. It prints the time and the bytes on the link, with all headers, relative to what the image needs.
func BenchmarkSlowLinks(b *testing.B) {
	if os.Geteuid() != 0 {
		b.Skip("this benchmark makes network namespaces, which needs root")
	}
	var links []*shapedLink
	for _, kbit := range []int64{64, 128, 512, 2000} {
		for _, queue := range []time.Duration{250 * time.Millisecond, 10 * time.Second} {
			for _, layers := range []int64{1, 40} {
				links = append(links, newShapedLink(b, kbit, queue, layers))
			}
		}
	}
	for b.Loop() {
		rows := make([]string, len(links))
		var wg sync.WaitGroup
		for i, l := range links {
			wg.Go(func() { rows[i] = l.deliver() })
		}
		wg.Wait()
		fmt.Printf("\n| kbit/s | queue | layers | time ÷ ideal | bytes ÷ size | disconnects |\n%s\n", strings.Join(rows, "\n"))
	}
}

// shapedLink is headquarters, a router and a site, each in a network namespace, given by the ID of a process there.
type shapedLink struct {
	b                *testing.B
	kbit, layers     int64
	queue            time.Duration
	dir              string
	hq, router, site int
}

func newShapedLink(b *testing.B, kbit int64, queue time.Duration, layers int64) *shapedLink {
	l := &shapedLink{b: b, kbit: kbit, queue: queue, layers: layers, dir: b.TempDir()}
	for _, pid := range []*int{&l.hq, &l.router, &l.site} {
		var err error
		if *pid, err = namespace(b, 0, "ip link set lo up"); err != nil {
			b.Skipf("this benchmark makes network namespaces, which is not possible here: %v", err)
		}
	}
	const packet = 1514
	shellIn(l.b, l.router, `
		ip link add up0 type veth peer name eth0 netns %d; ip addr add 10.98.1.2/24 dev up0; ip link set up0 up
		ip link add down0 type veth peer name eth0 netns %d; ip addr add 10.98.2.2/24 dev down0; ip link set down0 up
		echo 1 >/proc/sys/net/ipv4/ip_forward
		for dev in up0 down0; do tc qdisc add dev $dev root tbf rate %dkbit burst 3k limit %d; done`,
		l.hq, l.site, kbit, max(int64(queue.Seconds()*float64(kbit))*125, 3*packet))
	for i, pid := range []int{l.hq, l.site} {
		shellIn(l.b, pid, `ip addr add 10.98.%d.1/24 dev eth0; ip link set eth0 up gso_max_segs 1
			ip route add default via 10.98.%[1]d.2 congctl %s`, i+1, *slowCongestion)
	}
	shellIn(l.b, l.hq, "%s/fanoutctl ca init --dir %s/ca --trust-domain slow.test", binaries, l.dir)
	startIn(b, chosenAgent(), l.hq, l.dir, "hq-a", "hq", "10.98.1.1", "")
	startIn(b, chosenAgent(), l.site, l.dir, "gd-a", "hq/gd", "10.98.2.1", `"10.98.1.1:7400"`)
	return l
}

// deliver pushes an image, waits until the site has it, and returns a row of the table.
func (l *shapedLink) deliver() string {
	img := image(l.b, int64(slowTime.Seconds())*l.kbit*125/l.layers, l.layers)
	size, err := sizeOf(img)
	tag, before := fmt.Sprint(time.Now().UnixNano()), l.sent()
	if err == nil {
		err = crane.Push(img, "127.0.0.1:5000/team/app:"+tag, crane.WithTransport(transportIn(l.hq)))
	}
	if err != nil {
		l.b.Error(err)
	}
	began, took := time.Now(), "not in 3 ×"
	for range time.Tick(500 * time.Millisecond) {
		ratio := time.Since(began).Seconds() * float64(l.kbit*125) / float64(size)
		if answersIn(l.site, "http://127.0.0.1:5000/v2/team/app/manifests/"+tag) == nil {
			took = fmt.Sprintf("%.2f", ratio)
			break
		}
		if ratio > 3 {
			break
		}
	}
	log, err := os.ReadFile(filepath.Join(l.dir, "hq-a.log"))
	if err != nil {
		l.b.Error(err)
	}
	return fmt.Sprintf("| %d | %s | %d | %s | %.2f | %d |", l.kbit, l.queue, l.layers, took,
		float64(l.sent()-before)/float64(size), bytes.Count(log, []byte("a group is no longer attached")))
}

// sizeOf returns the bytes of an image's manifest, configuration and layers.
func sizeOf(img ggcr.Image) (int64, error) {
	m, err := img.Manifest()
	if err != nil {
		return 0, err
	}
	size, err := img.Size()
	for _, d := range append(m.Layers, m.Config) {
		size += d.Size
	}
	return size, err
}

// sent returns the bytes that the router has forwarded to the site.
func (l *shapedLink) sent() (n int64) {
	_, stats, _ := strings.Cut(shellIn(l.b, l.router, "tc -s qdisc show dev down0"), "Sent ")
	if _, err := fmt.Sscan(stats, &n); err != nil {
		l.b.Errorf("%q: %v", stats, err)
	}
	return n
}
