package registry_test

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/fanout-io/fanout/internal/testing/ramdisk"
	"github.com/fanout-io/fanout/internal/testing/registryfixture"
)

const repo = registryfixture.Repo

var (
	client    = registryfixture.Client
	embedded  = registryfixture.Embedded
	harbor    = registryfixture.Harbor
	indexOf   = registryfixture.IndexOf
	must      = registryfixture.Must
	pushBlob  = registryfixture.PushBlob
	wantIs    = registryfixture.WantIs
	wantWords = registryfixture.WantWords
)

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(ramdisk.Tests{M: m},
		// The distribution registry never stops the goroutine that sends its own notifications.
		goleak.IgnoreAnyFunction("github.com/docker/go-events.(*Broadcaster).run"),
	)
}
