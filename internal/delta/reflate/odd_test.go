package reflate

import (
	"encoding/binary"
	"hash/crc32"
	"math/bits"
	"math/rand/v2"
)

// An oddWriter writes valid gzip streams that no usual encoder would write. It shares no code with the package.
type oddWriter struct {
	*rand.Rand
	blob, plain []byte
	used        int // bits of the last byte
	member      int // where its text starts
}

func oddStream(seed uint64) (blob, plain []byte) {
	w := &oddWriter{Rand: rand.New(rand.NewPCG(seed, 1))}
	members, blocks, tokens := 1+w.IntN(3), 6, 1500
	switch seed % 16 {
	case 1:
		members, blocks, tokens = 800, 1, 3
	case 2:
		members, blocks, tokens = 1, 3000, 2
	}
	for range members {
		w.header()
		w.member = len(w.plain)
		for left := 1 + w.IntN(blocks); left > 0; left-- {
			w.block(left == 1, w.IntN(tokens)*min(w.IntN(4), 1))
		}
		w.trailer()
	}
	return w.blob, w.plain
}

func (w *oddWriter) bits(v, n int) {
	for i := range n {
		if w.used == 0 {
			w.blob = append(w.blob, 0)
		}
		w.blob[len(w.blob)-1] |= byte(v >> i & 1 << w.used)
		w.used = (w.used + 1) % 8
	}
}

func (w *oddWriter) pad() { w.bits(w.IntN(256), -w.used&7) }

func (w *oddWriter) noise(n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(1 + w.IntN(255))
	}
	return b
}

func (w *oddWriter) header() {
	flags := byte(w.IntN(32))
	h := append([]byte{0x1f, 0x8b, 8, flags}, w.noise(6)...)
	if n := w.IntN(40); flags&4 != 0 {
		h = append(append(h, byte(n), 0), w.noise(n)...)
	}
	for range bits.OnesCount8(flags & 24) {
		h = append(append(h, w.noise(w.IntN(20))...), 0)
	}
	if flags&2 != 0 {
		h = binary.LittleEndian.AppendUint16(h, uint16(crc32.ChecksumIEEE(h)))
	}
	w.blob = append(w.blob, h...)
}

func (w *oddWriter) trailer() {
	w.pad()
	w.bits(int(crc32.ChecksumIEEE(w.plain[w.member:])), 32)
	w.bits(len(w.plain)-w.member, 32)
}

// code returns a function that writes a symbol.
func (w *oddWriter) code(lengths []int) func(int) {
	codes, next := make([]int, len(lengths)), 0
	for n := 1; n <= 15; n, next = n+1, next*2 {
		for s, l := range lengths {
			if l == n {
				codes[s], next = int(bits.Reverse16(uint16(next))>>(16-n)), next+1
			}
		}
	}
	return func(s int) { w.bits(codes[s], lengths[s]) }
}

// lengths returns an incomplete code with runs of equal lengths.
func (w *oddWriter) lengths(n, shortest int) (l []int) {
	for len(l) < n {
		for v, run := shortest+w.IntN(16-shortest), 1+w.IntN(9); run > 0; run-- {
			l = append(l, v)
		}
	}
	return l[:n]
}

func (w *oddWriter) dynamicHeader() (lit, dist []int) {
	lit, dist = w.lengths(286+w.IntN(3), 9), w.lengths(30+w.IntN(3), 5)
	clear(lit[128:][:w.IntN(128)])
	w.bits(len(lit)-257|(len(dist)-1)<<5|15<<10, 14)
	own := w.lengths(19, 15)
	for _, s := range []int{16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15} {
		own[s] = 5 + w.IntN(3)
		w.bits(own[s], 3)
	}
	all, put := append(lit[:len(lit):len(lit)], dist...), w.code(own)
	for i := 0; i < len(all); {
		run := 1
		for i+run < len(all) && all[i+run] == all[i] && w.IntN(20) > 0 {
			run++
		}
		switch {
		case all[i] == 0 && run >= 11:
			put(18)
			w.bits(run-11, 7)
		case all[i] == 0 && run >= 3 && w.IntN(2) == 0:
			put(17)
			w.bits(run-3, 3)
		case i > 0 && all[i-1] == all[i] && run >= 3:
			run = min(run, 6)
			put(16)
			w.bits(run-3, 2)
		default:
			run = 1
			put(all[i])
		}
		i += run
	}
	return lit, dist
}

func (w *oddWriter) block(final bool, tokens int) {
	kind := w.IntN(3)
	w.bits(bit(final)|kind<<1, 3)
	var lit, dist []int
	switch kind {
	case 0:
		w.pad()
		w.bits(tokens, 16)
		w.bits(^tokens, 16)
		b := w.noise(tokens)
		w.blob, w.plain = append(w.blob, b...), append(w.plain, b...)
		return
	case 1:
		for s := range 288 {
			lit, dist = append(lit, 8+bit(s >= 144 && s < 256)-bit(s >= 256 && s < 280)), append(dist, 5)
		}
		dist = dist[:30]
	case 2:
		lit, dist = w.dynamicHeader()
	}
	w.tokens(tokens, w.code(lit), w.code(dist))
}

func (w *oddWriter) tokens(n int, lit, dist func(int)) {
	alphabet, matches := 1+w.IntN(128), w.IntN(10)
	for range n {
		have := min(len(w.plain)-w.member, 32768)
		if have == 0 || w.IntN(10) >= matches {
			w.plain = append(w.plain, byte(w.IntN(alphabet)))
			lit(int(w.plain[len(w.plain)-1]))
			continue
		}
		l, d := min(w.IntN(2<<w.IntN(9)), 255), min(w.IntN(2<<w.IntN(16)), have-1)
		if extra := max(bits.Len(uint(l))-3, 0); l == 255 && w.IntN(2) == 0 {
			lit(285)
		} else {
			lit(257 + 4*extra + l>>extra)
			w.bits(l, extra)
		}
		extra := max(bits.Len(uint(d))-2, 0)
		dist(2*extra + d>>extra)
		w.bits(d, extra)
		for range l + 3 {
			w.plain = append(w.plain, w.plain[len(w.plain)-d-1])
		}
	}
	lit(256)
}
