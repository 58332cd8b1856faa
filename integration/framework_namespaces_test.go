// This file has the network namespaces of benchmarks, and slow links between them. A namespace is given by the
// ID of a process in it.

package integration

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// shellIn runs a script in a namespace. It may be called from any goroutine.
func shellIn(b *testing.B, pid int, format string, args ...any) string {
	script := fmt.Sprintf(format, args...)
	out, err := exec.Command("nsenter", "-t", fmt.Sprint(pid), "-n", "sh", "-ec", script).CombinedOutput()
	if err != nil {
		b.Errorf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

// startIn starts an agent with TLS and an embedded registry in a namespace. The directory
// root has the authority. Repositories below peer/ are not published. Each of keys is a top-level
// "key: value" of the configuration. The site that it returns serves only to measure the process.
func startIn(b *testing.B, fanoutd string, pid int, root, name, group, addr, parents string, keys ...string) *site {
	dir := filepath.Join(root, name)
	shellIn(b, pid, "%s/fanoutctl ca issue --ca-dir %s/ca --group %s --site %s --out %s", binaries, root, group, name, dir)
	more := ""
	if parents == "" {
		more = `publish: {exclude: ["peer/**"]},`
	}
	for _, key := range keys {
		more += key + ","
	}
	config := fmt.Sprintf(`{site: %s, group: %s, dataDir: %s/data, raft: {listen: "%s:7401"},
		fabric: {listen: "%[4]s:7400", parents: [%s]}, registry: {type: embedded, listen: "0.0.0.0:5000"}, %[6]s
		tls: {cert: %[3]s/tls.crt, key: %[3]s/tls.key, ca: %[3]s/ca.crt, trustDomain: slow.test}}`,
		name, group, dir, addr, parents, more)
	if err := os.WriteFile(dir+".yaml", []byte(strings.ReplaceAll(config, "\t", " ")), 0o600); err != nil {
		b.Fatal(err)
	}
	log, err := os.Create(dir + ".log")
	if err != nil {
		b.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command("nsenter", "-t", fmt.Sprint(pid), "-n", fanoutd, "--config", dir+".yaml")
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	eventually(b, name+" is ready", func() error { return answersIn(pid, "http://127.0.0.1:7402/readyz") })
	return &site{t: b, name: name, cmd: cmd}
}

// chosenAgent returns the path of the checkout's fanoutd, or of the one that -slow.programs names.
func chosenAgent() string { return filepath.Join(cmp.Or(*slowPrograms, binaries), "fanoutd") }

// answersIn returns an error unless a URL in a namespace answers with 200.
func answersIn(pid int, url string) error {
	req, err := http.NewRequest(http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	req.Header.Set("Accept", "application/vnd.docker.distribution.manifest.v2+json")
	resp, err := transportIn(pid).RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", url, resp.Status)
	}
	return nil
}

// transportIn connects from the network namespace of a process.
func transportIn(pid int) *http.Transport {
	dial := func(_ context.Context, network, addr string) (conn net.Conn, err error) {
		err = callIn(pid, func() (err error) {
			conn, err = net.Dial(network, addr)
			return err
		})
		return conn, err
	}
	return &http.Transport{DialContext: dial, DisableKeepAlives: true}
}

// callIn calls a function in the network namespace of a process.
func callIn(pid int, fn func() error) error {
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", pid))
	if err != nil {
		return err
	}
	defer ns.Close()

	// The thread must return, and not end: the agents that other tests have started from it would get their Pdeathsig.
	runtime.LockOSThread()
	home, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return err
	}
	defer home.Close()
	if err = unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET); err == nil {
		err = fn()
	}
	if err := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); err != nil {
		return err
	}
	runtime.UnlockOSThread()
	return err
}

// wan describes a link between two namespaces. Not every kernel can delay packets, so this process carries them.
type wan struct {
	mbit float64
	trip time.Duration
	loss float64 // of the packets in each direction
}

// wanQueue is the length of the queue before a wan.
const wanQueue = 50 * time.Millisecond

// connect links two namespaces, each of which has an address. It returns the count of the bytes that arrive in the
// second, with the headers of TCP, IP and Ethernet.
func (w wan) connect(b *testing.B, pids [2]int, addrs [2]string) *atomic.Int64 {
	var ends [2]*os.File
	for i, pid := range pids {
		name := fmt.Sprint("wan", i)
		// A fast link without loss takes the kernel's large segments whole, or it would need a core of its own.
		if err := callIn(pid, func() (err error) { ends[i], err = openTunnel(name, w.mbit >= 100 && w.loss == 0); return err }); err != nil {
			b.Skipf("this benchmark needs /dev/net/tun: %v", err)
		}
		b.Cleanup(func() { ends[i].Close() })
		shellIn(b, pid, "ip link set %s up txqueuelen 10000; ip route add %s dev %[1]s src %[3]s congctl %s", name, addrs[1-i], addrs[i], *slowCongestion)
	}
	down := new(atomic.Int64)
	go w.carry(ends[0], ends[1], down)
	go w.carry(ends[1], ends[0], new(atomic.Int64))
	return down
}

func openTunnel(name string, largeSegments bool) (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	req, err := unix.NewIfreq(name)
	if err == nil {
		req.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, req)
	}
	if err == nil && largeSegments {
		err = unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, unix.TUN_F_CSUM|unix.TUN_F_TSO4)
	}
	if err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), name), nil
}

// carry is one direction of the link. It ends when from is closed.
func (w wan) carry(from, to *os.File, arrived *atomic.Int64) {
	type packet struct {
		data []byte
		wire int64
		due  time.Time
	}
	line := make(chan packet, 1<<16)
	defer close(line)
	go func() {
		for p := range line {
			if d := time.Until(p.due); d > 0 {
				time.Sleep(max(d, time.Millisecond))
			}
			_, _ = to.Write(p.data)
			arrived.Add(p.wire)
		}
	}()
	const prefix, headers, ethernet, segment = 10, 52, 14, 1448
	buf, free := make([]byte, 1<<17), time.Now()
	for {
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		now, payload := time.Now(), n-prefix-headers
		if free.Sub(now) > wanQueue || rand.Float64() < w.loss {
			continue
		}
		wire := payload + max((payload+segment-1)/segment, 1)*(headers+ethernet)
		free = now.Add(max(free.Sub(now), 0) + time.Duration(float64(wire)*8e3/w.mbit))
		line <- packet{bytes.Clone(buf[:n]), int64(wire), free.Add(w.trip / 2)}
	}
}

var (
	slowTime       = flag.Duration("slow.time", 2*time.Minute, "BenchmarkSlowLinks: how long each link needs for its image")
	slowCongestion = flag.String("slow.congestion", "cubic", "BenchmarkSlowLinks: the congestion control of headquarters")
	slowPrograms   = flag.String("slow.programs", "", "BenchmarkSlowLinks: a directory with another fanoutd")
)
