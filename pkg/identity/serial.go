package identity

import (
	"bytes"
	"crypto/rand"
	"crypto/x509"
	"encoding/binary"
	"math/big"
	"slices"
	"time"
)

// The serial numbers of this package consist of serialPrefix, the time of issue, and random bytes.
const (
	serialTimeSize   = 6 // bytes for the time, in milliseconds since 1970, big-endian
	serialRandomSize = 9
)

// serialPrefix distinguishes the serial numbers of this package from those of other tools.
var serialPrefix = []byte("fano")

// newSerial returns a random serial number that records now as the time of issue.
func newSerial(now time.Time) (*big.Int, error) {
	millis := binary.BigEndian.AppendUint64(nil, uint64(now.UnixMilli()))
	random := make([]byte, serialRandomSize)
	if _, err := rand.Read(random); err != nil {
		return nil, err
	}

	serial := slices.Concat(serialPrefix, millis[len(millis)-serialTimeSize:], random)
	return new(big.Int).SetBytes(serial), nil
}

// IssuedAt returns the time of issue that is recorded in a certificate's serial number. For a renewed certificate,
// that is when the original one was issued. The time differs from NotBefore, since certificates are backdated.
// The serial numbers of other tools contain no time, so for their certificates IssuedAt returns NotBefore.
func IssuedAt(c *x509.Certificate) time.Time {
	rest, hasPrefix := bytes.CutPrefix(c.SerialNumber.Bytes(), serialPrefix)
	if !hasPrefix || len(rest) != serialTimeSize+serialRandomSize {
		return c.NotBefore
	}

	millis := append([]byte{0, 0}, rest[:serialTimeSize]...) // padded to the size of a uint64
	return time.UnixMilli(int64(binary.BigEndian.Uint64(millis)))
}
