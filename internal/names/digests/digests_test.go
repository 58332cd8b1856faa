package digests_test

import (
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/names/digests"
)

func TestDigest(t *testing.T) {
	t.Parallel()
	// The digests of "abc", from the examples of FIPS 180-4.
	short := "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
	long := "sha512:ddaf35a193617abacc417349ae20413112e6fa4e89a97ea20a9eeee64b55d39a" +
		"2192992a274fc1a836ba3c23a3feebbd454d4423643ce80e2a9ac94fa54ca49f"
	for _, d := range []string{short, long} {
		if !digests.Valid(d) || digests.Of([]byte("abc"), d) != d || digests.FromHex(digests.Hex(d)) != d {
			t.Errorf("%s: valid %v, of its content %s", d, digests.Valid(d), digests.Of([]byte("abc"), d))
		}
		if got := digests.Short(d); got != d[:19] || digests.Short(got) != got || digests.Short("") != "" {
			t.Errorf("%s is shortened to %s", d, got)
		}
		for _, bad := range []string{d[1:], d[:len(d)-1], d + "0", strings.ToUpper(d), d[:10] + "/" + d[11:],
			strings.Replace(d, ":", "-", 1), d[:7]} {
			if digests.Valid(bad) {
				t.Errorf("%q is valid", bad)
			}
		}
	}
	if digests.Valid("") || digests.Valid("sha512:"+digests.Hex(short)) ||
		digests.Valid("sha384:"+digests.Hex(short)) || digests.IsSHA512(short) || !digests.IsSHA512(long) {
		t.Error("algorithms are confused")
	}
}
