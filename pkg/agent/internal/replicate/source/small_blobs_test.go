package source

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestSmallBlobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s smallBlobs
		content := make([]byte, maxSmallBlobSize)
		const fit = maxSmallBytes / maxSmallBlobSize
		for n := range fit + 1 {
			s.put(fmt.Sprint(n), content, true)
			s.put(fmt.Sprint(n), content, true) // counts once
		}
		_, hasOldest := s.get("0")
		_, hasSecond := s.get("1")
		if hasOldest || !hasSecond || s.bytes != maxSmallBytes {
			t.Errorf("after one blob too many, the oldest is kept: %t, the second: %t, with %d bytes", hasOldest, hasSecond, s.bytes)
		}

		time.Sleep(smallBlobLifetime)
		if _, found := s.get("1"); found {
			t.Error("an old blob is served without a look at the registry")
		}
		s.put("new", content[:10], true)
		if s.bytes != 10 {
			t.Errorf("old blobs still take memory: %d bytes", s.bytes)
		}
	})
}

func TestSmallBlobs_Reserve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s smallBlobs
		content := make([]byte, maxSmallBlobSize)
		for n := range maxSmallBytes / maxSmallBlobSize / 2 {
			if !s.reserve(maxSmallBlobSize) {
				t.Fatalf("there is no room beside %d blobs", n)
			}
			s.put(fmt.Sprint(n), content, false)
			s.release(maxSmallBlobSize)
		}
		if s.reserve(maxSmallBlobSize) {
			t.Error("more blobs are read ahead, although no site fetches them")
		}
		s.get("0")
		if !s.reserve(maxSmallBlobSize) {
			t.Error("a blob that a site has fetched still counts")
		}
		if s.reserve(maxSmallBlobSize) {
			t.Error("a blob that is being read does not count")
		}
		time.Sleep(smallBlobLifetime)
		if !s.reserve(maxSmallBlobSize) {
			t.Error("blobs that no site has wanted still count after their lifetime")
		}
	})
}
