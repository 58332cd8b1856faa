// Package keyid shortens the key IDs of certificate authorities for the reports of sites. A short ID is enough
// to distinguish the authorities of one fabric. It must never be used to decide whom to trust.
package keyid

import (
	"crypto/x509"
	"encoding/binary"
	"slices"
)

// Short returns the first four bytes of a key ID.
func Short(id []byte) uint32 {
	var first [4]byte
	copy(first[:], id)
	return binary.BigEndian.Uint32(first[:])
}

// Subjects returns the short IDs of the certificates' own keys, sorted and without duplicates.
func Subjects(certs []*x509.Certificate) []uint32 {
	return shortIDs(certs, func(c *x509.Certificate) []byte { return c.SubjectKeyId })
}

// Issuers returns the short IDs of the keys that have signed the certificates, sorted and without duplicates.
func Issuers(certs []*x509.Certificate) []uint32 {
	return shortIDs(certs, func(c *x509.Certificate) []byte { return c.AuthorityKeyId })
}

func shortIDs(certs []*x509.Certificate, id func(*x509.Certificate) []byte) (out []uint32) {
	for _, c := range certs {
		out = append(out, Short(id(c)))
	}
	slices.Sort(out)
	return slices.Compact(out)
}
