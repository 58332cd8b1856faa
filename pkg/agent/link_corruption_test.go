package agent

import (
	"bytes"
	"errors"
	"math"
	"net"
	"sync/atomic"
	"testing"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/store"
)

// mark occurs only in the bytes of a layer, so that damage to it leaves the frames of the protocols intact.
const mark = "<<the-marked-layer>>"

// harm damages what a site sends to other agents.
type harm struct {
	left, done atomic.Int64 // writes with a mark
	cuts       bool         // it breaks the connection instead of changing a bit
}

// at puts the harm in front of a site.
func (h *harm) at(sp spec) spec {
	sp.edit = func(c *config.Config, e *env.Env) {
		listen := e.Listen
		e.Listen = func(network, addr string) (net.Listener, error) {
			l, err := listen(network, addr)
			if err == nil && addr == c.Fabric.Listen {
				l = harmedListener{l, h}
			}
			return l, err
		}
	}
	return sp
}

type harmedListener struct {
	net.Listener
	*harm
}

func (l harmedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return harmedConn{c, l.harm}, err
}

type harmedConn struct {
	net.Conn
	*harm
}

func (c harmedConn) Write(p []byte) (int, error) {
	if i := bytes.Index(p, []byte(mark)); i >= 0 && c.left.Add(-1) >= 0 {
		if c.done.Add(1); c.cuts {
			return 0, errors.Join(net.ErrClosed, c.Close())
		}
		p = bytes.Clone(p)
		p[i] ^= 1
	}
	return c.Conn.Write(p)
}

// Content that is damaged on a link never reaches a registry. It is fetched again, also from another member.
func TestAlteredOnTheLink(t *testing.T) {
	t.Parallel()
	const ref, always = "app/web:1", math.MaxInt32
	for name, tt := range map[string]struct {
		times [3]int64 // at the two members of headquarters and at the province
		cuts  bool
		words []string // of the failure, if there is one
	}{
		"once":                   {times: [3]int64{1, 1, 1}},
		"always from one of two": {times: [3]int64{always}},
		"always from all":        {times: [3]int64{always, always}, words: []string{"corrupt", "CRC"}},
		"always cut short":       {times: [3]int64{always, always}, cuts: true, words: []string{"hq-a at "}},
	} {
		subtestInWorld(t, name, func(t *testing.T) {
			harms := []*harm{{cuts: tt.cuts}, {cuts: tt.cuts}, {}}
			all := start(t, harms[0].at(spec{name: "hq-a", group: "hq"}), harms[1].at(spec{name: "hq-b", group: "hq"}),
				harms[2].at(spec{name: "gd-a", group: "hq/gd"}), spec{name: "sz-a", group: "hq/gd/sz"})
			hq, gd, sz := all["hq-a"], all["gd-a"], all["sz-a"]
			gd.stop()
			img := registrytest.NewImage(1, bytes.Repeat([]byte(mark), 5*store.PieceSize/len(mark)))
			all["hq-b"].waitServes(ref, hq.push(ref, img))
			for i, h := range harms {
				h.left.Store(tt.times[i])
			}
			if gd.start(); tt.words != nil {
				hq.waitRefStatus(ref, "gd-a", failsWith(tt.words...))
				hq.waitSiteState("gd-a", "degraded", append(tt.words, ref+": ", "next attempt")...)
				hq.waitRefStatus(ref, "sz-a", failsWith("gd-a"))
				sz.waitServes("app/other:1", hq.push("app/other:1", image(1<<10, 2)))
				if gd.storesImage(img) || sz.storesImage(img) || errors.Join(gd.checkGone(ref), sz.checkGone(ref)) != nil {
					t.Error("a registry has the layer or the tag")
				}
				harms[0].left.Store(0)
				harms[1].left.Store(0)
			}
			gd.waitServes(ref, img.Manifest.Digest)
			sz.waitServes(ref, img.Manifest.Digest)
			hq.waitSiteState("gd-a", "synced")
			if harms[0].done.Load() == 0 || harms[2].done.Load() != tt.times[2] {
				t.Error("nothing was damaged")
			}
		})
	}
}
