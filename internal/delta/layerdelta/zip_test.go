package layerdelta

import (
	"archive/zip"
	"bytes"
	"hash/crc32"
	"testing"
)

// zipDeclaring returns a zip file whose only entry has its values in its header. change may falsify them, or the stream.
func zipDeclaring(content []byte, change func(h *zip.FileHeader, packed []byte)) []byte {
	member := gzipped([]int{6}, content)
	packed := member[10 : len(member)-8]
	h := &zip.FileHeader{
		Name: "file", Method: zip.Deflate, CRC32: crc32.ChecksumIEEE(content),
		CompressedSize64: uint64(len(packed)), UncompressedSize64: uint64(len(content)),
	}
	change(h, packed)
	var b bytes.Buffer
	w := zip.NewWriter(&b)
	f, _ := w.CreateRaw(h)
	f.Write(packed)
	w.Close()
	return b.Bytes()
}

func TestFindStreams_TakesDeclaredValues(t *testing.T) {
	for name, c := range map[string]struct {
		file     []byte
		declared bool
	}{
		"in the header":           {zipDeclaring(small, func(*zip.FileHeader, []byte) {}), true},
		"in a descriptor":         {zipped(small), true},
		"a descriptor far behind": {zipped(text(1, 6*bufferSize)), false},
		"a size beyond the file":  {zipDeclaring(small, func(h *zip.FileHeader, _ []byte) { h.CompressedSize64 = 1 << 30 }), false},
		"too much text":           {zipDeclaring(small, func(h *zip.FileHeader, _ []byte) { h.UncompressedSize64 = 1 << 30 }), false},
	} {
		s := newSide(&memory{c.file})
		s.findStreams(t.Context())
		if len(s.streams) != 1 {
			t.Fatalf("%s: found %+v", name, s.streams)
		}
		want, valid := newInflater(s).measure(t.Context(), s.streams[0].span, s.maxTextSize)
		want.declared = c.declared
		if !valid || s.streams[0] != want {
			t.Errorf("%s: found %+v, want %+v", name, s.streams[0], want)
		}
	}
}

// An entry with false values stays packed, and the other entries are still opened.
func TestMake_FalseZipEntry(t *testing.T) {
	for name, change := range map[string]func(*zip.FileHeader, []byte){
		"too short": func(h *zip.FileHeader, _ []byte) { h.CompressedSize64 -= 9 },
		"too long":  func(h *zip.FileHeader, _ []byte) { h.CompressedSize64 += 9 },
		"more text": func(h *zip.FileHeader, _ []byte) { h.UncompressedSize64 = 1 },
		"no stream": func(_ *zip.FileHeader, packed []byte) { packed[0] = 0xff },
	} {
		base := append(zipDeclaring(text(3, 2000), change), archives(1)["jar"]...)
		tar := append(zipDeclaring(text(4, 2000), change), archives(2)["jar"]...)
		delta, _ := mustMake(t, base, tar, options())
		if got, err := apply(t, base, delta, len(tar)); err != nil || !bytes.Equal(got, tar) || levelsOf(delta) != 1 {
			t.Errorf("%s: %d levels: %v", name, levelsOf(delta), err)
		}
	}
}
