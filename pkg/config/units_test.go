package config_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
)

func FuzzUnits(f *testing.F) {
	for _, s := range []string{"unlimited", "", "200Mbps", "1.5Gbps", "20GiB", "1kB", "0", "-1MB", "9999999999999999999TB", "1e400", "NaN", ".", "1..2MiB", " 7 MiB "} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		if r, err := config.ParseRate(s); err == nil && r < 0 {
			t.Fatalf("%q gave %d", s, r)
		}
		if n, err := config.ParseSize(s); err == nil && n < 1 {
			t.Fatalf("%q gave %d", s, n)
		}
	})
}

func TestParseRate_BitsAndBytes(t *testing.T) {
	for _, s := range []string{"2Mbps", "2Mbit/s", "2 Mbit/s", "2MBit/s", "2000kbit/s", "0.002Gbit/s"} {
		if r, err := config.ParseRate(s); r != 2e6 || err != nil {
			t.Errorf("%s: %d, %v", s, r, err)
		}
	}
	for _, s := range []string{"2MB/s", "2Mb/s", "2mb/s", "2MiB/s", "2MBps", "2Mbit", "2MByte/s", "2Mbit/h", "2/s"} {
		_, inFile := config.Check("f.yaml", []byte(strings.Replace(province, "200Mbps", s, 1)), none, func(string) error { return nil })
		if r, err := config.ParseRate(s); err == nil || inFile == nil {
			t.Errorf("%s is read as %d: %v, %v", s, r, err, inFile)
		}
	}
}

func TestParse_Days(t *testing.T) {
	c, err := config.Parse("f.yaml", []byte(embedded+"  gc: {interval: &d 1d12h, grace: '1d'}\r\nscrub: {interval: *d}\nholds:\n  duration: 7d # 7d\nlabels: {age: 1d}\n"), none)
	if err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(c.Registry.GC.Interval, c.Registry.GC.Grace, c.Scrub.Interval, c.Holds.Duration, c.Labels); got != "36h0m0s 24h0m0s 36h0m0s 168h0m0s map[age:1d]" {
		t.Error(got)
	}
}
